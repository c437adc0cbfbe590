// What the coordinator knows about the records of each shard, and what follows
// for a copy that has restarted (rules 3.18 and 3.20).
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <utility>
#include <vector>

#include "common/routing/commit_position.h"
#include "common/routing/returning_copy.h"
#include "server/coordinator/placement/cluster_facts.h"

namespace paramo {

// A shard continues from a copy that may lack acknowledged pushes.
struct ShardLoss {
  ShardId shard = 0;
  LossCause cause = LossCause::kIncompleteCopy;
  // Set if the copy was not checked against the erasures. {0, 0} if unknown.
  std::optional<CopyEnd> unchecked_end = std::nullopt;
  bool is_empty = false;  // the shard starts without rows
};

// How an offline shard could continue without an operator's choice.
struct ShardReturn {
  ServerLife replica;
  LossCause cause = LossCause::kCrash;  // never kIncompleteCopy
};

// Owned by ReplicaSets. It has no lock, clock or I/O.
//
// Invariant: every record that committed() names was committed in its history,
// so an intact in-sync replica has it.
class ShardEvidence {
 public:
  explicit ShardEvidence(uint32_t shard_count)
      : committed_(shard_count), erased_(shard_count) {}

  // A server has registered. `former` has the worst that each of its earlier
  // incarnations may have lost.
  void NoteStart(uint32_t server, std::map<uint64_t, LossCause> former);
  // Replaces the positions of the server's copies.
  void NoteCopies(uint32_t server, std::map<ShardId, CopyPosition> copies,
                  const std::vector<ReplicaSet>& sets);
  // Does nothing if the server has reported this copy itself.
  void NoteObservedCopy(uint32_t server, ShardId shard,
                        const CopyPosition& copy);
  // Ignores a position that `set` does not continue from.
  void NoteCommitted(ShardId shard, const ReplicaSet& set,
                     const CommitPosition& position);
  // The loss of the shard's latest records has been accepted.
  void ForgetCommitted(ShardId shard) { committed_[shard] = {}; }
  // By shard, the end of a copy that has every erasure.
  void SetErased(std::vector<CopyEnd> erased) { erased_ = std::move(erased); }
  void Forget(uint32_t server) { servers_.erase(server); }

  // By shard.
  const std::vector<CommitPosition>& committed() const { return committed_; }
  // Applies JudgeReturn with what is known about the shard.
  const ReturnCase& Judge(ShardId shard, const ClusterFacts& facts,
                          const ReturningCopy& copy) const;
  // The same for the copy on `server`, after its in-sync incarnation has ended.
  // Returns null if it was not in sync, or has not loaded the shard yet.
  const ReturnCase* JudgeFormer(ShardId shard, const ClusterFacts& facts,
                                uint32_t server) const;
  // The worst that an ended incarnation may have lost, by its server's proof.
  LossCause ClaimedLoss(const ServerLife& former) const;
  // Returns nothing until the server has loaded the shard, and {0, 0} for a
  // copy of another history.
  std::optional<CopyEnd> FindEnd(ShardId shard, const ReplicaSet& set,
                                 uint32_t server) const;
  // The worst that the shard loses if it continues from the copy on `server`.
  LossCause FindWorstLoss(ShardId shard, const ClusterFacts& facts,
                          uint32_t server) const;
  // Requires that all former in-sync replicas are back with undamaged files.
  std::optional<ShardReturn> PlanReturn(ShardId shard,
                                        const ClusterFacts& facts) const;

 private:
  struct ServerEvidence {
    std::map<uint64_t, LossCause> former;
    std::map<ShardId, CopyPosition> copies;
  };

  std::vector<CommitPosition> committed_;
  std::vector<CopyEnd> erased_;
  std::map<uint32_t, ServerEvidence> servers_;
};

}  // namespace paramo
