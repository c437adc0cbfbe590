// Moves the replicas and primaries of shards that have all their replicas.
//
// A round takes each shard at most one stage further:
//
//   copy to the new server -> it joins -> transfer, if the primary is leaving
//   or another is planned -> drop the leaving replica -> the next copy
//
// A replica is dropped only while more than the wanted number are in sync.
#pragma once

#include <cstdint>
#include <optional>
#include <set>
#include <vector>

#include "absl/time/time.h"
#include "server/coordinator/placement/handover_turns.h"
#include "server/coordinator/placement/move_budget.h"
#include "server/coordinator/placement/repair_round.h"

namespace paramo {

// Lives for one decision, and records its actions in the ledger. Call its
// methods in their order here.
class MoveRound {
 public:
  // A server regains primaries only `lead_after` its last failure.
  MoveRound(const RoundFacts& facts, absl::Duration lead_after,
            RoomLedger& ledger, std::vector<MoveStage>& stages);

  // Completes the moves whose copies have joined. With `follows_plan`, it also
  // makes the other transfers and drops of the plan. A transfer waits for its
  // turn, unless the primary's disk is full.
  void TransferAndDrop(bool follows_plan, HandoverTurns& turns);
  // Moves replicas from nearly full servers to any server with room. Returns
  // whether there is such a move, even if it must wait for its turn.
  bool Relieve();
  // Starts the copies that the plan needs.
  void FollowPlan();

 private:
  bool CanLead(ShardId shard, const ServerLife& life) const;
  bool IsRested(uint32_t server) const;
  std::optional<ServerLife> ChooseSuccessor(ShardId shard,
                                            uint32_t leaving) const;
  Zones::Spread ComputeSpread(ShardId shard, uint32_t added,
                              uint32_t removed) const;
  bool MayLeave(uint32_t server, Zones::Spread before,
                Zones::Spread after) const;
  ServerLife ChooseLeaving(ShardId shard, uint32_t added) const;
  bool CanCopy(ShardId shard, uint32_t server) const;
  bool TryRelieve(uint32_t server, bool& is_possible);
  bool TryStartMove(ShardId shard, uint32_t server, uint32_t leaving);

  const RoundFacts facts_;
  const ClusterFacts& cluster_;
  const absl::Duration lead_after_;
  RoomLedger& ledger_;
  std::vector<MoveStage>& stages_;
  std::set<ShardId> idle_;  // whole, without a learner, and unchanged so far
  MoveBudget copies_;
};

}  // namespace paramo
