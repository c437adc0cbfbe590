// Merges the increments of a table within its store, so that the number of
// layers stays bounded without another full copy.
#pragma once

#include <cstdint>
#include <optional>
#include <span>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "common/blob/blob_store.h"

namespace paramo {
namespace v1 {
class ManifestTable;
}  // namespace v1

// A merge keeps its keys in two hash sets of 9 bytes per slot. This many fit in
// 2^22 + 2^21 slots, or 54 MiB.
inline constexpr uint64_t kMergedRecordsMax = 3'500'000;

// The layers with the positions [begin, end).
struct LayerRange {
  int begin = 0;
  int end = 0;
};

// Chooses two or more of the newest layers, but never the first layer.
// `records` has each layer's count of rows and deleted keys, oldest first.
//
// The range begins at the oldest layer that is no larger than all newer ones
// together, so a record is rewritten a logarithmic number of times. Returns
// nothing if no such range fits in kMergedRecordsMax.
std::optional<LayerRange> ChooseLayersToMerge(
    std::span<const uint64_t> records);

// Replaces `range` with one equivalent layer, whose chunks belong to the
// pending snapshot `snapshot_id`. After each block that it reads, it calls
// `report` with the number of bytes that it kept.
// Errors: those of ReadChunk, ChunkWriter and `report`; `table` is unchanged.
absl::Status MergeLayers(BlobStore& store, uint64_t snapshot_id,
                         LayerRange range,
                         absl::FunctionRef<absl::Status(uint64_t)> report,
                         v1::ManifestTable& table);

}  // namespace paramo
