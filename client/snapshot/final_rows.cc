#include "client/snapshot/final_rows.h"

#include <algorithm>
#include <cstring>
#include <vector>

#include "client/snapshot/chunk_pool.h"
#include "common/base/mutex.h"
#include "common/base/status.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::client {
namespace {

uint64_t TotalBytes(const std::vector<Chunk>& chunks) {
  uint64_t bytes = 0;
  for (const Chunk& chunk : chunks) bytes += chunk.records * chunk.record_bytes;
  return bytes;
}

// Reads the layers of one table, the newest first.
class LayerReader {
 public:
  LayerReader(BlobStore& store, const ProgressCallback& progress,
              absl::FunctionRef<absl::Status(RowRecords)> visit)
      : store_(store), pool_(LoadOptions().threads, progress), visit_(visit) {}

  absl::Status Read(const std::vector<Chunk>& chunks, bool is_oldest,
                    const SnapshotProgress& start) {
    const auto read = [&](size_t i) {
      return ReadChunk(store_, chunks[i], [&](absl::string_view block) {
        return ReadBlock(block, chunks[i].record_bytes, is_oldest);
      });
    };
    PARAMO_RETURN_IF_ERROR(pool_.Run(start, chunks.size(), read));
    const MutexLock lock(mu_);
    later_.insert(later_.end(), layer_.begin(), layer_.end());
    layer_.clear();
    if (!is_oldest) std::ranges::sort(later_);
    later_.erase(std::unique(later_.begin(), later_.end()), later_.end());
    return absl::OkStatus();
  }

 private:
  absl::Status ReadBlock(absl::string_view block, size_t record_bytes,
                         bool is_oldest) {
    std::vector<uint64_t> keys;
    std::vector<const char*> rows;
    for (size_t at = 0; at < block.size(); at += record_bytes) {
      std::memcpy(&keys.emplace_back(), &block[at], sizeof(uint64_t));
      if (record_bytes != kDeletionRecordBytes &&
          !std::ranges::binary_search(later_, keys.back())) {
        rows.push_back(&block[at]);
      }
    }
    if (!is_oldest) {
      const MutexLock lock(mu_);
      layer_.insert(layer_.end(), keys.begin(), keys.end());
    }
    if (!rows.empty()) PARAMO_RETURN_IF_ERROR(visit_(rows));
    return pool_.Advance(block.size());
  }

  BlobStore& store_;
  ChunkPool pool_;
  const absl::FunctionRef<absl::Status(RowRecords)> visit_;
  // The keys that later layers write or delete, sorted. It changes only while
  // the pool has no threads.
  std::vector<uint64_t> later_;

  Mutex mu_;
  std::vector<uint64_t> layer_ ABSL_GUARDED_BY(mu_);  // of the current layer
};

}  // namespace

absl::Status VisitFinalRows(BlobStore& store, const v1::ManifestTable& table,
                            const char* phase, const ProgressCallback& progress,
                            absl::FunctionRef<absl::Status(RowRecords)> visit) {
  LayerReader reader(store, progress, visit);
  SnapshotProgress start = {.phase = phase,
                            .total = TotalBytes(AllChunks(table))};
  for (int i = table.layers_size() - 1; i >= 0; --i) {
    std::vector<Chunk> chunks = RowChunks(table, table.layers(i));
    for (const Chunk& chunk : DeletionChunks(table.layers(i))) {
      chunks.push_back(chunk);
    }
    PARAMO_RETURN_IF_ERROR(reader.Read(chunks, /*is_oldest=*/i == 0, start));
    start.done += TotalBytes(chunks);
  }
  return absl::OkStatus();
}

}  // namespace paramo::client
