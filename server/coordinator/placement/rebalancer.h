// Decides which replicas are copied, transferred and dropped, for repairs,
// drains and rebalancing alike (docs/internals/placement.md). It does no I/O
// and reads no clock: facts go in, and actions come out.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <vector>

#include "absl/time/time.h"
#include "server/coordinator/placement/handover_turns.h"
#include "server/coordinator/placement/repair_round.h"
#include "server/coordinator/placement/second_replica.h"

namespace paramo {

// How the shards differ from the plan; see PendingMoves in cluster.proto.
struct PendingMoves {
  uint32_t replicas = 0;
  uint32_t copying = 0;
  uint32_t primaries = 0;
  bool waiting = false;
  uint32_t without_room = 0;

  friend bool operator==(const PendingMoves&, const PendingMoves&) = default;
};

// See ServerRoom in cluster.proto.
struct ServerRoom {
  bool disk_full = false;
  bool needs_room = false;
  int64_t lacking_bytes = 0;
  int64_t loss_lacking_bytes = 0;
  std::set<ShardId> discarded;
  ReplicaObstacle second_replica_obstacle = ReplicaObstacle::kNone;

  friend bool operator==(const ServerRoom&, const ServerRoom&) = default;
};

struct RebalancerOptions {
  uint32_t shard_count = 0;
  uint32_t replicas = 2;  // wanted per shard, at first
  // A single replica gets a second one as soon as all shards have room for it.
  bool adds_second_replica = false;
  // Replicas and primaries are spread evenly again when every shard has had all
  // its replicas for so long; 0 = never.
  absl::Duration balance_after;
  // How long shards wait for a server that has stopped in order, and for one
  // that has failed.
  absl::Duration restart_grace;
  absl::Duration crash_grace;
  bool forget_copies = false;  // a seeded bug; see RoomLedger
};

// Owned by ReplicaSets.
//
// Invariants
//   1. Every copy starts with the consent of RoomLedger::Admit.
//   2. No action leaves a shard with fewer live replicas than wanted.
//   3. A copy is cancelled only for a reason of its own shard or server, or to
//      make room for a missing replica.
class Rebalancer {
 public:
  explicit Rebalancer(const RebalancerOptions& options);

  // Plans a new cluster on the servers that take shards.
  void PlanFirstPlacement(const ClusterFacts& facts);
  // Returns the next actions. The caller applies all of them, in order, and
  // then takes the number of replicas from the planner.
  std::vector<ReplicaAction> Decide(const ClusterFacts& facts,
                                    absl::Duration now);

  // The next plan starts from the present primaries, and rebalancing waits for
  // balance_after again.
  void OnOperatorTransfer();

  Planner& planner() { return planner_; }
  const Planner& planner() const { return planner_; }
  Graces& graces() { return graces_; }
  HandoverTurns& handover_turns() { return handover_turns_; }

  // As of the last round. Servers with nothing to report are left out.
  const std::map<uint32_t, ServerRoom>& rooms() const { return rooms_; }
  // Nothing is pending if rebalancing is disabled. Cost: O(shards).
  PendingMoves CountMoves(const ClusterFacts& facts) const;

 private:
  bool IsPlannable(const ClusterFacts& facts, uint32_t id,
                   absl::Duration now) const;
  void FollowServers(const ClusterFacts& facts, absl::Duration now);
  bool TryAddSecondReplica(const ClusterFacts& facts, absl::Duration now);
  void Replan(const ClusterFacts& facts);
  void NoteCalm(const ClusterFacts& facts,
                const std::vector<ShardId>& unsettled, absl::Duration now);
  void ForgetDiscards(const ClusterFacts& facts);
  void Move(const RoundFacts& round, RoomLedger& ledger);
  void ReportRooms(const ClusterFacts& facts, const RoomLedger& ledger,
                   std::map<uint32_t, int64_t> lacking);
  bool balances() const {
    return options_.balance_after > absl::ZeroDuration();
  }
  bool IsCalmForLong(absl::Duration now) const;
  bool HasPassed(absl::Duration time, absl::Duration wait) const;

  const RebalancerOptions options_;
  Planner planner_;
  Graces graces_;
  HandoverTurns handover_turns_;
  std::vector<MoveStage> stages_;  // by shard
  DiscardedCopies discarded_;
  ReplicaObstacles second_replica_obstacles_;  // as last found
  std::map<uint32_t, ServerRoom> rooms_;

  bool is_plan_stale_ = false;  // shards have changed regardless of the plan
  bool follows_primaries_ = false;  // see OnOperatorTransfer
  bool is_balancing_ = false;
  // Every shard is whole, or lacks only replicas that fit nowhere.
  std::optional<absl::Duration> calm_since_;
  absl::Duration round_at_ = -absl::InfiniteDuration();
  absl::Duration servers_changed_at_ = -absl::InfiniteDuration();
};

}  // namespace paramo
