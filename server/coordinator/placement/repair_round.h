// Finds servers for the replicas that are missing or are being drained.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <vector>

#include "absl/time/time.h"
#include "server/coordinator/placement/graces.h"
#include "server/coordinator/placement/move_stage.h"
#include "server/coordinator/placement/planner.h"
#include "server/coordinator/placement/room_ledger.h"

namespace paramo {

// What one decision of the Rebalancer reads.
struct RoundFacts {
  const ClusterFacts& cluster;
  const Planner& planner;
  const Graces& graces;
  absl::Duration now;
  bool awaits_reports;  // so only blocked shards get a new server
};

// Lives for one decision, and records its actions in the ledger.
class RepairRound {
 public:
  RepairRound(const RoundFacts& facts, RoomLedger& ledger)
      : facts_(facts), cluster_(facts.cluster), ledger_(ledger) {}

  // Sets the stage of each of `shards`: those that are not whole, or have a
  // learner. Returns the disk space that servers lack for their replicas.
  std::map<uint32_t, int64_t> Run(std::vector<ShardId> shards,
                                  std::vector<MoveStage>& stages);

 private:
  void Prune(ShardId shard);
  size_t CountWanted(ShardId shard) const;
  size_t CountMissing(ShardId shard) const;
  size_t CountAwaited(ShardId shard) const;
  bool IsBlocked(ShardId shard) const;
  MoveStage Replenish(ShardId shard);
  void PreferReturned(ShardId shard);

  CopyAdmission Admit(ShardId shard, uint32_t server) const;
  bool IsDoubtful(const ReplicaSet& set, uint32_t server) const;
  bool IsCandidate(ShardId shard, uint32_t server) const;
  std::vector<uint32_t> ListCandidates(ShardId shard) const;
  std::optional<uint32_t> ChooseServer(ShardId shard) const;
  bool TryCancelMove(ShardId shard);
  void DiscardOutdatedCopies(ShardId shard);
  void AddLack(ShardId shard, std::map<uint32_t, int64_t>& lacking);

  const RoundFacts facts_;
  const ClusterFacts& cluster_;
  RoomLedger& ledger_;
  std::vector<ShardId> moving_;  // whole shards with a learner
};

}  // namespace paramo
