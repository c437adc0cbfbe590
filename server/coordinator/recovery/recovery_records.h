// What the coordinator stores for and about recoveries: each shard's committed
// position, the positions of erasures, and the losses that were accepted.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "server/coordinator/placement/shard_evidence.h"

namespace paramo {
namespace v1 {
class ClusterState;
class RecordErasureRequest;
class StoredCluster;
}  // namespace v1

// The losses of a store that is rebuilt without the `missing` servers, which
// may have served their shards alone since `state`.
std::vector<ShardLoss> ListShardsOfMissing(const v1::ClusterState& state,
                                           std::span<const uint32_t> missing);

// Edits its own fields of the cluster's entry. The owner stores the entry after
// a change.
//
// Invariants
//   1. A loss stays until it is acknowledged.
//   2. A full list merges its two oldest records into one that covers both.
class RecoveryRecords {
 public:
  // `cluster` outlives it.
  explicit RecoveryRecords(v1::StoredCluster& cluster) : cluster_(cluster) {}

  // Passes the stored positions to `evidence`.
  void Load(const std::vector<ReplicaSet>& sets, ShardEvidence& evidence) const;

  // Copies the committed positions into the entry. Returns whether the entry
  // has changed.
  bool SaveCommitted(const ShardEvidence& evidence);
  // Likewise, but only every few seconds.
  bool SaveCommittedIfDue(const ShardEvidence& evidence, absl::Duration now);

  // Records the losses for those of the tables in `state` that they can affect.
  void AddLosses(std::span<const ShardLoss> losses,
                 const v1::ClusterState& state, absl::Time date,
                 absl::Duration now, ShardEvidence& evidence);
  void Acknowledge(std::span<const uint64_t> ids);

  // Errors: those of Coordinator.RecordErasure
  absl::Status AddErasure(const v1::RecordErasureRequest& request,
                          const v1::ClusterState& state,
                          const std::vector<ReplicaSet>& sets,
                          ShardEvidence& evidence);
  // Removes the dropped tables from the erasures. Returns whether the
  // entry has changed.
  bool ForgetDroppedTables(const v1::ClusterState& state,
                           ShardEvidence& evidence);

  void FillState(v1::ClusterState& state) const;

 private:
  std::vector<CopyEnd> ComputeErased() const;
  // Returns the tables whose erased rows the loss may bring back.
  std::vector<uint32_t> UndoErasures(const ShardLoss& loss);

  v1::StoredCluster& cluster_;
  absl::Duration saved_at_ = -absl::InfiniteDuration();
  absl::Duration newest_loss_at_ = -absl::InfiniteDuration();
};

}  // namespace paramo
