// Deletes the chunks that neither a manifest nor a pending snapshot needs.
// docs/formats/snapshot.md explains why the order of the steps is safe.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "absl/time/time.h"
#include "common/clock/calendar.h"
#include "common/snapshot/manifest.h"

namespace paramo {

// How long chunks of unknown origin are kept. They may belong to a snapshot
// that another tool is copying into the store.
inline constexpr absl::Duration kUnreferencedGrace = absl::Hours(7 * 24);

// One collection. Unless `now` is agreed, files count as old only if they are
// also old by the date of the store's newest snapshot.
//
// Errors: those of BlobStore. Threads: one; blocks on I/O.
class GarbageCollector {
 public:
  GarbageCollector(BlobStore& store, Date now) : store_(store), now_(now) {}

  // Names the chunks of a deleted snapshot or of an aborted attempt. Unless
  // something else needs them, they are deleted without a grace period.
  void Release(const v1::Manifest& deleted);
  void Release(uint64_t aborted_id) { released_ids_.insert(aborted_id); }

  // Fails, as Run would, unless every file among the manifests is a readable
  // manifest. Errors: FAILED_PRECONDITION; those of DecodeManifest.
  static absl::Status CheckManifests(BlobStore& store);

  // Returns the bytes freed.
  absl::StatusOr<uint64_t> Run();

 private:
  using Folders = std::map<uint64_t, std::vector<BlobInfo>>;  // by snapshot id

  absl::Duration AgeOf(absl::Time time) const;
  absl::Status MarkCommitted();
  absl::Status MarkPending();
  absl::Status SweepAfterGrace(const Folders& unreferenced);
  absl::Status Sweep(const BlobInfo& blob);

  BlobStore& store_;
  const Date now_;
  absl::Time newest_snapshot_ = absl::UnixEpoch();
  std::set<std::string> released_keys_;
  std::set<uint64_t> released_ids_;
  std::set<std::string> needed_keys_;
  std::set<uint64_t> needed_ids_;
  std::set<uint64_t> swept_ids_;
  uint64_t freed_bytes_ = 0;
};

}  // namespace paramo
