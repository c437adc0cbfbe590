// The fences that are under way: who has answered each one, and which of those
// replicas takes the shard over (rules 3.18 to 3.20).
#pragma once

#include <map>
#include <optional>
#include <vector>

#include "absl/time/time.h"
#include "common/base/ids.h"
#include "common/routing/returning_copy.h"
#include "server/coordinator/placement/cluster_facts.h"
#include "server/coordinator/placement/shard_evidence.h"

namespace paramo {

struct FenceAnswer {
  ReturningCopy copy;
  absl::Duration at;  // of the replica's first answer
};

using FenceAnswers = std::map<ServerLife, FenceAnswer>;

// The result of a fence.
struct Takeover {
  ServerLife primary;
  FenceAnswers members;   // the new in-sync replicas, including the primary
  bool has_loss = false;  // the primary lacks committed records
  bool is_proven = false;

  const ReturningCopy& best() const { return members.at(primary).copy; }

  // Updates the unchecked takeovers of `set`, which has the new term and still
  // the members that were fenced. `replicas` is the replication factor.
  void RecordIn(ReplicaSet& set, size_t replicas) const;
};

// Owned by ReplicaSets. It has no lock, clock or I/O.
class Fences {
 public:
  // After the first answer, the others are awaited for `wait`.
  explicit Fences(absl::Duration wait) : wait_(wait) {}

  // Forgets any answers to the shard's earlier fence.
  void Start(ShardId shard) { answers_[shard] = {}; }
  void End(ShardId shard) { answers_.erase(shard); }
  void NoteAnswer(ShardId shard, const ServerLife& from,
                  const ReturningCopy& copy, absl::Duration now);
  void ForgetAnswersOf(const ServerLife& life);

  bool empty() const { return answers_.empty(); }
  std::vector<ShardId> ListShards() const;
  // Returns null if `from` has not answered.
  const FenceAnswer* FindAnswer(ShardId shard, const ServerLife& from) const;

  // Returns nothing while the shard's fence must wait. It must be under way.
  std::optional<Takeover> Decide(ShardId shard, const ClusterFacts& facts,
                                 const ShardEvidence& evidence,
                                 absl::Duration now) const;

 private:
  absl::Duration ComputeDeadline(const FenceAnswers& answers,
                                 const ClusterFacts& facts) const;

  absl::Duration wait_;
  std::map<ShardId, FenceAnswers> answers_;
};

}  // namespace paramo
