#include "server/coordinator/placement/second_replica.h"

#include <algorithm>
#include <map>
#include <optional>
#include <vector>

#include "server/coordinator/placement/room_ledger.h"
#include "server/coordinator/placement/server_sizes.h"

namespace paramo {
namespace {

// The fraction of a server's memory for rows that two replicas may fill. The
// shares give a small server four fifths, which whole shards can exceed.
constexpr double kSecondReplicaMemoryFill = 0.9;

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

ReplicaObstacles FindDiskObstacles(const ClusterFacts& facts,
                                   const Planner& planner) {
  RoomLedger ledger(facts, {}, /*forgets_copies=*/false);
  ReplicaObstacles obstacles;
  // With two replicas, a crowded server may have nobody to give its shards to.
  for (const uint32_t id : planner.servers()) {
    if (facts.Of(id).IsFull() || ledger.ComputeShortfall(id) > 0) {
      obstacles[id] = ReplicaObstacle::kDisk;
    }
  }
  std::map<uint64_t, int64_t> added_by_host;
  for (ShardId shard = 0; shard < facts.sets.size() && obstacles.empty();
       ++shard) {
    const std::optional<uint32_t> id =
        ChooseSecondHolder(facts, ledger, planner.servers(), shard);
    if (!id) {
      for (const uint32_t other : planner.servers()) {
        if (MemberOf(facts.sets[shard], other)) continue;
        obstacles[other] = ReplicaObstacle::kDisk;
      }
      break;
    }
    // The servers of a host may share a disk, and then each reports all its
    // free space. Rows that are being trained need half as much again.
    int64_t& added =
        added_by_host[planner.zones().Of(*id, Zones::Level::kHost)];
    added += ledger.EstimateWrites(shard, *id);
    const std::optional<StorageNews>& disk = facts.Of(*id).storage;
    if (disk && added + added / 2 > disk->free_bytes) {
      obstacles[*id] = ReplicaObstacle::kDisk;
    }
    ledger.Apply({ReplicaAction::Kind::kStartCopy, shard, facts.LifeOf(*id)});
  }
  return obstacles;
}

// Zones and hosts can give a server far more than its share, so this makes the
// plan that two replicas would have.
ReplicaObstacles FindMemoryObstacles(const ClusterFacts& facts,
                                     Planner planner) {
  const RoomLedger ledger(facts, {}, /*forgets_copies=*/false);
  Placement current;
  for (const ReplicaSet& set : facts.sets) current.push_back({set.primary});
  ReplicaObstacles obstacles;
  const std::optional<int64_t> shard_memory = ledger.EstimateShardMemory();
  if (!shard_memory) {
    for (const ShardServers& servers : current) {
      obstacles[servers[0]] = ReplicaObstacle::kUnmeasuredMemory;
    }
    return obstacles;
  }
  planner.SetReplicas(2);
  FollowSizes(facts, ledger, planner);
  planner.Plan(current, facts.counts);
  for (const uint32_t id : planner.servers()) {
    const std::optional<StorageNews>& room = facts.Of(id).storage;
    if (!room) continue;
    const auto need = static_cast<double>(planner.ShareOf(id) * *shard_memory);
    const auto memory = static_cast<double>(room->memory_bytes);
    if (need > kSecondReplicaMemoryFill * memory) {
      obstacles[id] = ReplicaObstacle::kMemory;
    }
  }
  return obstacles;
}

}  // namespace

std::optional<ReplicaObstacles> FindSecondReplicaObstacles(
    const ClusterFacts& facts, const Planner& planner) {
  for (ShardId shard = 0; shard < facts.sets.size(); ++shard) {
    if (!HasOnlyOneReplica(facts, shard)) return std::nullopt;
  }
  for (const uint32_t id : planner.servers()) {
    const ServerFacts& server = facts.Of(id);
    if (!server.TakesShards() || server.unreported_since) return std::nullopt;
  }
  ReplicaObstacles obstacles = FindMemoryObstacles(facts, planner);
  obstacles.merge(FindDiskObstacles(facts, planner));
  return obstacles;
}

}  // namespace paramo
