// The snapshots in one blob store: commit, listing, deletion and retention.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "absl/time/time.h"
#include "common/blob/blob_store.h"
#include "common/snapshot/manifest.h"

namespace paramo {

// Holds no state besides the store, so several processes may use one store at
// the same time. A cluster writes one snapshot at a time:
//
//   Begin -> servers write chunks -> Commit or Abort
//
// `now` is wall-clock time. A snapshot that has been pending for a day counts
// as abandoned.
//
// Errors: those of BlobStore. Threads: any. Every method blocks on I/O.
class SnapshotRepository {
 public:
  explicit SnapshotRepository(BlobStore& store) : store_(store) {}

  // Returns the sorted names of the committed snapshots.
  absl::StatusOr<std::vector<std::string>> Names() const;
  // Errors: NOT_FOUND; those of CheckSnapshotName and DecodeManifest.
  absl::StatusOr<v1::Manifest> Load(const std::string& name) const;

  struct BeginOptions {
    std::string name;
    uint64_t id = 0;  // random; use a new one for each attempt
    uint64_t cluster_id = 0;
    bool incremental = true;
    absl::Time now;
  };
  // Marks the snapshot as pending and aborts earlier pending snapshots of the
  // cluster. If `incremental`, returns the cluster's newest snapshot as the
  // parent, provided its chunks are present. They then stay until Commit or
  // Abort, even if the parent is deleted.
  // Errors: INVALID_ARGUMENT, ALREADY_EXISTS for the name.
  absl::StatusOr<std::optional<v1::Manifest>> Begin(
      const BeginOptions& options) const;
  // Checks that all chunks are present, then writes the manifest.
  // Errors: ALREADY_EXISTS       another snapshot took the name
  //         ABORTED              the snapshot is no longer pending
  //         FAILED_PRECONDITION  a chunk is missing
  absl::Status Commit(const v1::Manifest& manifest) const;
  // Removes the files of a pending snapshot. It is safe after a Commit with an
  // unknown outcome: a committed snapshot is kept.
  absl::Status Abort(uint64_t id, absl::Time now) const;

  // Deletes the manifest, even a damaged one, and all chunks that no other
  // snapshot needs. Returns the bytes freed. Errors: NOT_FOUND.
  absl::StatusOr<uint64_t> Delete(const std::string& name,
                                  absl::Time now) const;
  // Deletes all but the newest `keep` snapshots that `schedule` created in the
  // cluster. If `keep` is 0, all are kept.
  absl::Status Retain(uint64_t cluster_id, const std::string& schedule,
                      size_t keep, absl::Time now) const;

 private:
  BlobStore& store_;
};

}  // namespace paramo
