// The snapshots in one blob store: commit, listing, copying, pins and deletion.
#pragma once

#include <cstdint>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/time/time.h"
#include "common/blob/blob_store.h"
#include "common/clock/calendar.h"
#include "common/snapshot/lineage.h"
#include "common/snapshot/manifest.h"

namespace paramo {

// Holds no state besides the store, so several processes may use one store at
// the same time. A cluster writes a snapshot in these steps:
//
//   Begin -> servers write chunks -> Commit or Abort
//
// A snapshot that has been pending for a day counts as abandoned. See
// GarbageCollector for a `now` that is not agreed.
//
// Errors: those of BlobStore. Threads: any. Every method blocks on I/O.
class SnapshotRepository {
 public:
  explicit SnapshotRepository(BlobStore& store) : store_(store) {}

  // Returns the sorted names of the committed snapshots.
  absl::StatusOr<std::vector<std::string>> Names() const;
  // Errors: NOT_FOUND; those of CheckSnapshotName and DecodeManifest.
  absl::StatusOr<v1::Manifest> Load(const std::string& name) const;
  // Returns the readable manifests with this cluster id, sorted by name. Sets
  // `unreadable` to the error of a manifest that it skips.
  absl::StatusOr<std::vector<v1::Manifest>> LoadAll(
      uint64_t cluster_id, absl::Status& unreadable) const;

  struct BeginOptions {
    std::string name;
    uint64_t id = 0;  // random; use a new one for each attempt
    Lineage lineage;  // ends with this attempt
    bool incremental = true;
    Date now;
    std::set<uint64_t> running = {};  // ids of attempts that are in progress
    // If not empty, the parent must contain one of these table ids.
    std::set<uint32_t> tables = {};
    // Set for the store of a model's versions, whose names sort by time. It is
    // the name of the last one, or "" if unknown. Begin then reads one
    // manifest, or the last few, instead of all.
    std::optional<std::string> newest_version = {};
  };
  // Marks the snapshot as pending and aborts the lineage's other pending
  // snapshots, except running ones. If `incremental`, returns the lineage's
  // newest snapshot as the parent, provided its chunks are present. They then
  // stay until Commit or Abort, even if the parent is deleted.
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
  absl::Status Abort(uint64_t id, Date now) const;

  // Commits a snapshot of another store, exempt from retention. `copy_chunks`
  // runs while its chunks are protected. If this store has the same snapshot
  // already, only `copy_chunks` has an effect.
  // Errors: those of `copy_chunks`; ALREADY_EXISTS; ABORTED, worth repeating.
  absl::Status AddCopy(v1::Manifest manifest, Date now,
                       absl::FunctionRef<absl::Status()> copy_chunks) const;

  // A pinned snapshot cannot be deleted. Errors: NOT_FOUND.
  absl::Status SetPinned(const std::string& name, bool pinned) const;
  absl::StatusOr<std::set<std::string>> PinnedNames() const;

  // Deletes the manifest, even a damaged one, and all chunks that no other
  // snapshot needs. Returns the bytes freed.
  // Errors: NOT_FOUND; FAILED_PRECONDITION if it is pinned; those of
  //         GarbageCollector::CheckManifests, which keep a readable snapshot.
  absl::StatusOr<uint64_t> Delete(const std::string& name, Date now) const;
  // The same for any number of snapshots. It skips pinned and missing ones.
  absl::Status Expire(const std::vector<std::string>& names, Date now) const;

 private:
  BlobStore& store_;
};

}  // namespace paramo
