// Pushes that return their rows (docs/formats/wire.md). A dense tensor is
// pulled with the keys that were just pushed, so it needs no pull section.
#pragma once

#include <cstdint>

#include "absl/status/status.h"
#include "common/wire/request.h"

namespace paramo::wire {

inline constexpr uint32_t kReturnedFirstShift = 8;
inline constexpr uint32_t kReturnedCountShift = 20;

// The bits of a push's `flags` that return `count` parts from `first` on.
constexpr uint32_t ReturnedFlags(uint32_t first, uint32_t count) {
  return first << kReturnedFirstShift | count << kReturnedCountShift;
}

// The clock at which a push's rows are read.
inline uint64_t ReturnedClock(const SectionHeader& push) {
  return push.clock + (push.end_of_clock() ? 1 : 0);
}

// Appends a pull to `request` for each push that returns rows.
// Errors: INVALID_ARGUMENT  a push returns parts that it does not have
absl::Status AddReturnedPulls(RequestView& request);

}  // namespace paramo::wire
