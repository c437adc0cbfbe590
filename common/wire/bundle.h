// Bundles: sections with parts of several tables (docs/formats/wire.md).
//
//   key block:    count (u64) | count x BundleEntry | keys of each part
//   value block:  values of each part, as in a section of its own
#pragma once

#include <cstddef>
#include <cstdint>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "common/mem/rope.h"
#include "common/wire/request.h"
#include "common/wire/section.h"

namespace paramo::wire {

// Marks a part of a push that has no values and changes nothing. It only names
// rows to return (returned.h). Such parts come last, after at least one other.
inline constexpr uint8_t kPartReturnedOnly = 16;

// One entry of the directory, as it is encoded.
struct BundleEntry {
  uint32_t table = 0;
  uint32_t table_version = 0;
  uint32_t codec = 0;  // with the bits of its Form
  uint32_t keys = 0;
  uint32_t value_bytes = 0;
  uint8_t flags = 0;  // kFlagWithPulled, kFlagInitial, kPartReturnedOnly
  // Only in log records: the absl::StatusCode and Reason of a rejected part.
  uint8_t code = 0;
  uint8_t reason = 0;
  uint8_t reserved = 0;
};
static_assert(sizeof(BundleEntry) == 24);

// Also the offset of entry `parts` within the key block.
constexpr size_t DirectoryBytes(size_t parts) {
  return sizeof(uint64_t) + parts * sizeof(BundleEntry);
}

// The part of a section that belongs to one table.
struct PartView {
  BundleEntry entry;
  ByteRange keys;  // within the rope, as is the next
  ByteRange values;
};

// Visits the parts of a bundle in order, or any other section as one part.
// Errors: INVALID_ARGUMENT  the directory does not describe the two blocks
//                           exactly; no part is visited
absl::Status ForEachEntry(const Rope& rope, const SectionView& section,
                          absl::FunctionRef<void(const PartView&)> visit);

// The same, without the parts that are only returned.
absl::Status ForEachPart(const Rope& rope, const SectionView& section,
                         absl::FunctionRef<void(const PartView&)> visit);

}  // namespace paramo::wire
