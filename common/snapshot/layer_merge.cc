#include "common/snapshot/layer_merge.h"

#include <cstring>
#include <span>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_set.h"
#include "common/base/status.h"
#include "common/snapshot/manifest.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo {
namespace {

// Both kinds of record begin with their key.
absl::Status CopyRecords(BlobStore& store, const std::vector<Chunk>& chunks,
                         absl::FunctionRef<bool(uint64_t key)> keep,
                         absl::FunctionRef<absl::Status(uint64_t)> report,
                         ChunkWriter& out) {
  for (const Chunk& chunk : chunks) {
    const auto copy_block = [&](absl::string_view block) {
      uint64_t kept_bytes = 0;
      for (; !block.empty(); block.remove_prefix(chunk.record_bytes)) {
        uint64_t key = 0;
        std::memcpy(&key, block.data(), sizeof key);
        if (!keep(key)) continue;
        PARAMO_RETURN_IF_ERROR(out.Append(block.substr(0, chunk.record_bytes)));
        kept_bytes += chunk.record_bytes;
      }
      return report(kept_bytes);
    };
    PARAMO_RETURN_IF_ERROR(ReadChunk(store, chunk, copy_block));
  }
  return absl::OkStatus();
}

}  // namespace

std::optional<LayerRange> ChooseLayersToMerge(
    std::span<const uint64_t> records) {
  const int end = static_cast<int>(records.size());
  std::optional<LayerRange> range;
  uint64_t newer = 0;
  for (int begin = end - 1; begin > 0; --begin) {
    if (newer + records[begin] > kMergedRecordsMax) break;
    if (end - begin >= 2 && records[begin] <= newer) range = {begin, end};
    newer += records[begin];
  }
  return range;
}

absl::Status MergeLayers(BlobStore& store, uint64_t snapshot_id,
                         LayerRange range,
                         absl::FunctionRef<absl::Status(uint64_t)> report,
                         v1::ManifestTable& table) {
  absl::flat_hash_set<uint64_t> written;
  absl::flat_hash_set<uint64_t> deleted;
  const auto keep_row = [&](uint64_t key) {
    return !deleted.contains(key) && written.insert(key).second;
  };
  // As in a server's layer, a key that was created again keeps its deletion.
  const auto keep_deletion = [&](uint64_t key) {
    return deleted.insert(key).second;
  };
  ChunkWriter rows(store, snapshot_id,
                   RowRecordBytes(table.spec().dim(), table.slot_floats()));
  ChunkWriter deletions(store, snapshot_id, kDeletionRecordBytes);
  // This is the reverse of a reader's order, so a key's first record wins.
  for (int position = range.end - 1; position >= range.begin; --position) {
    const v1::ManifestLayer& layer = table.layers(position);
    PARAMO_RETURN_IF_ERROR(
        CopyRecords(store, RowChunks(table, layer), keep_row, report, rows));
    PARAMO_RETURN_IF_ERROR(CopyRecords(store, DeletionChunks(layer),
                                       keep_deletion, report, deletions));
  }
  PARAMO_ASSIGN_OR_RETURN(const auto row_chunks, rows.Finish());
  PARAMO_ASSIGN_OR_RETURN(const auto key_chunks, deletions.Finish());

  v1::ManifestLayer merged;
  merged.set_snapshot_id(snapshot_id);
  merged.set_created_unix_ms(table.layers().rbegin()->created_unix_ms());
  for (const Chunk& chunk : row_chunks) ToProto(chunk, merged.add_rows());
  for (const Chunk& chunk : key_chunks) ToProto(chunk, merged.add_deletions());
  *table.mutable_layers(range.begin) = std::move(merged);
  table.mutable_layers()->DeleteSubrange(range.begin + 1,
                                         range.end - range.begin - 1);
  return absl::OkStatus();
}

}  // namespace paramo
