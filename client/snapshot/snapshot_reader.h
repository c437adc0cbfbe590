// Reads the tables of a stored snapshot and reports progress.
#pragma once

#include <cstdint>
#include <cstring>
#include <utility>

#include "common/snapshot/manifest.h"
#include "paramo/snapshot.h"

namespace paramo::client {

// The start of a row record (docs/formats/row.md).
struct RecordHeader {
  uint64_t key;
  uint64_t lsn;
  uint32_t last_use;
  uint32_t count;
  uint32_t tag;  // see common/base/row_tag.h
  uint32_t step;

  static RecordHeader Of(const char* record) {
    RecordHeader header;
    std::memcpy(&header, record, sizeof header);
    return header;
  }
};
static_assert(sizeof(RecordHeader) == RowRecordBytes(0, 0));

// As `paramo status` shows it.
std::string ClusterText(uint64_t cluster_id);

// Errors: DATA_LOSS if a table's specification is invalid.
absl::StatusOr<SnapshotInfo> Summarize(const v1::Manifest& manifest);

// Errors: NOT_FOUND.
absl::StatusOr<const v1::ManifestTable*> FindTable(const v1::Manifest& manifest,
                                                   const std::string& name);

// Errors: those of ReadChunk; CANCELLED by the callback. Threads: one.
class SnapshotReader {
 public:
  SnapshotReader(BlobStore& store, ProgressCallback callback)
      : store_(store), callback_(std::move(callback)) {}

  // Starts a phase that reads `chunks`.
  void StartPhase(const char* phase, const std::vector<Chunk>& chunks);
  // Calls `visit` for each record.
  absl::Status Read(const std::vector<Chunk>& chunks,
                    absl::FunctionRef<absl::Status(const char* record)> visit);
  // Checks all sizes, then all checksums, as the phase "verifying".
  absl::Status Verify(const v1::Manifest& manifest);

 private:
  absl::Status Advance(uint64_t bytes);

  BlobStore& store_;
  const ProgressCallback callback_;
  SnapshotProgress progress_;
};

}  // namespace paramo::client
