// Chunk files: fixed-size records in checksummed blocks.
// The layout is specified in docs/formats/snapshot.md.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "common/blob/blob_store.h"

namespace paramo {

// A deletion record is a key.
inline constexpr size_t kDeletionRecordBytes = sizeof(uint64_t);

// A row record is a row of docs/formats/row.md without padding.
constexpr size_t RowRecordBytes(size_t dim, size_t slot_floats) {
  return 32 + sizeof(float) * (dim + slot_floats);
}

struct Chunk {
  uint64_t snapshot_id = 0;
  uint64_t id = 0;
  size_t record_bytes = 0;
  uint64_t records = 0;
  uint32_t crc32c = 0;

  std::string key() const;
  uint64_t file_bytes() const;
};

// The folder that holds the chunks written by one snapshot.
std::string ChunkFolder(uint64_t snapshot_id);

// Writes records to as many chunks as they need. It buffers at most 1 MiB, plus
// one 8 MiB upload part for S3. It cannot be used after an error.
// Errors: those of BlobStore. Threads: one at a time; blocks on I/O.
class ChunkWriter {
 public:
  ChunkWriter(BlobStore& store, uint64_t snapshot_id, size_t record_bytes,
              uint64_t chunk_bytes_max = uint64_t{1} << 30);

  // `records` holds any number of whole records, in any key order.
  absl::Status Append(absl::string_view records);
  // Commits the last chunk. Returns no chunk if nothing was appended.
  absl::StatusOr<std::vector<Chunk>> Finish();

 private:
  absl::Status WriteBlock();
  absl::Status CommitChunk();

  BlobStore& store_;
  const uint64_t chunk_bytes_max_;
  Chunk open_;
  std::unique_ptr<BlobWriter> blob_;  // of `open_`; null between chunks
  std::string block_;
  std::vector<Chunk> committed_;
};

// Errors: DATA_LOSS if the file is missing or has the wrong size.
absl::Status CheckChunkSize(BlobStore& store, const Chunk& chunk);

// Passes the records of each block to `visit` after verifying its checksum.
// Errors: DATA_LOSS with the file and the offset; those of `visit`.
absl::Status ReadChunk(
    BlobStore& store, const Chunk& chunk,
    absl::FunctionRef<absl::Status(absl::string_view records)> visit);

// Copies a chunk and verifies it on the way. `visit` is called as in ReadChunk.
// A damaged chunk never appears in `to`.
// Errors: those of ReadChunk; ALREADY_EXISTS if `to` has the file.
absl::Status CopyChunk(
    BlobStore& from, BlobStore& to, const Chunk& chunk,
    absl::FunctionRef<absl::Status(absl::string_view records)> visit);

}  // namespace paramo
