// The cluster's lineage of snapshots and the outcomes of the latest ones. Both
// are stored, so they survive a restart of the coordinator.
#pragma once

#include <cstdint>
#include <set>
#include <string>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/snapshot/lineage.h"
#include "server/coordinator/changes.h"

namespace paramo {
namespace v1 {
class CreateSnapshotRequest;
class ListSchedulesReply;
class Manifest;
class StoredSnapshots;
class StoredSnapshots_Entry;
class StoredSnapshots_VersionStore;
class WrittenStores;
}  // namespace v1

// The model of which the request takes a version, or "". Clients do not say
// so, but give such a snapshot a special name and the model's own folder.
std::string FindPublishedModel(const v1::CreateSnapshotRequest& request);

class SnapshotOutcomes {
 public:
  static constexpr const char* kKey = "snapshots";

  explicit SnapshotOutcomes(Changes& changes) : changes_(changes) {}

  absl::Status Load(const std::string& value);  // DATA_LOSS
  void Add(const v1::StoredSnapshots_Entry& entry);
  // Adds what a committed backup is missing. Forgets what it has in full, and
  // what is not among the `existing` tables.
  void UpdateMissing(const v1::Manifest& backup,
                     const std::set<std::string>& existing);
  // Instead of Add for a version, which is no backup of the cluster.
  void AddVersion(const v1::StoredSnapshots_VersionStore& published);
  // The snapshot of the last version that was written to `url`, or "".
  std::string NewestVersion(const std::string& url) const;
  void FillVersionUsage(v1::ListSchedulesReply& reply) const;
  v1::StoredSnapshots Read() const;  // without the lineage and the stores
  // Stores the list of written_stores.h if `edit` changes it.
  void EditWrittenStores(absl::FunctionRef<void(v1::WrittenStores&)> edit);

  // Records a new attempt. Returns the lineage that ends with it.
  Lineage BeginAttempt(uint64_t cluster_id, uint64_t snapshot_id,
                       absl::Time now);

 private:
  v1::StoredSnapshots Parse() const;
  void Store(const v1::StoredSnapshots& outcomes);

  Changes& changes_;
  std::string stored_;
  // The id of this term's first attempt. It is never loaded, so a copy of the
  // coordinator's store gets another one.
  uint64_t writer_id_ = 0;
};

}  // namespace paramo
