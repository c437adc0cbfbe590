#include "server/coordinator/placement/second_replica.h"

#include <algorithm>
#include <map>
#include <optional>

namespace paramo {
namespace {

bool HasOnlyOneReplica(const ClusterFacts& facts, ShardId shard) {
  const ReplicaSet& set = facts.sets[shard];
  return facts.IsWhole(shard, set) && set.in_sync.size() == 1 &&
         set.learners.empty();
}

// The emptiest server on which a copy of the shard fits.
std::optional<uint32_t> ChooseSecondHolder(const ClusterFacts& facts,
                                           const RoomLedger& ledger,
                                           const std::vector<uint32_t>& servers,
                                           ShardId shard) {
  std::optional<uint32_t> best;
  for (const uint32_t id : servers) {
    if (best && ledger.FillOf(id) >= ledger.FillOf(*best)) continue;
    if (facts.CanReceive(shard, ledger.set(shard), id) &&
        ledger.Admit(shard, id, CopyClaim::kOrdinary).fits) {
      best = id;
    }
  }
  return best;
}

}  // namespace

bool HasRoomForSecondReplica(const ClusterFacts& facts, const Zones& zones,
                             const std::vector<uint32_t>& servers) {
  if (servers.size() < 2) return false;
  for (ShardId shard = 0; shard < facts.sets.size(); ++shard) {
    if (!HasOnlyOneReplica(facts, shard)) return false;
  }
  RoomLedger ledger(facts, {}, /*forgets_copies=*/false);
  // With two replicas, a crowded server may have nobody to give its shards to.
  for (const uint32_t id : servers) {
    if (facts.Of(id).IsFull() || ledger.ComputeShortfall(id) > 0) return false;
  }
  std::map<uint64_t, int64_t> added_by_host;
  for (ShardId shard = 0; shard < facts.sets.size(); ++shard) {
    const std::optional<uint32_t> id =
        ChooseSecondHolder(facts, ledger, servers, shard);
    if (!id) return false;
    // The servers of a host may share a disk, and then each reports all its
    // free space. Rows that are being trained need half as much again.
    int64_t& added = added_by_host[zones.Of(*id, Zones::Level::kHost)];
    added += ledger.EstimateWrites(shard, *id);
    const std::optional<StorageNews>& disk = facts.Of(*id).storage;
    if (disk && added + added / 2 > disk->free_bytes) return false;
    ledger.Apply({ReplicaAction::Kind::kStartCopy, shard, facts.LifeOf(*id)});
  }
  return true;
}

}  // namespace paramo
