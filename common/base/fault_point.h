// Named places at which a test can hold a process, so that a fault lands
// exactly there. docs/internals/fault_points.md lists the points and describes
// the files that control them.
//
// Points are off unless the process starts with $PARAMO_FAULT_DIR. No request
// can turn them on, and a point that is off costs one load and one branch.
#pragma once

#include <atomic>
#include <string_view>

#include "absl/time/time.h"

namespace paramo {
namespace fault_internal {

// Set with release order after the directory, and never cleared.
extern std::atomic<bool> enabled;

void Wait(std::string_view name);
bool IsHeld(std::string_view name);

}  // namespace fault_internal

// How often background work that is waiting looks at its points, if they are
// on.
inline constexpr absl::Duration kFaultPollPeriod = absl::Milliseconds(20);

inline bool FaultPointsAreOn() {
  return fault_internal::enabled.load(std::memory_order_acquire);
}

// Blocks the calling thread for as long as a test holds `name`.
inline void FaultPoint(std::string_view name) {
  if (FaultPointsAreOn()) [[unlikely]] {
    fault_internal::Wait(name);
  }
}

// Returns true if a test holds `name`, and never blocks. Background work uses
// it to skip a turn, and must ask again later.
inline bool IsFaultPointHeld(std::string_view name) {
  return FaultPointsAreOn() && fault_internal::IsHeld(name);
}

// Turns the points on as $PARAMO_FAULT_DIR does, for a test whose own process
// contains them. Threads: any.
void EnableFaultPoints(std::string_view directory);

}  // namespace paramo
