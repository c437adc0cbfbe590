#include "server/coordinator/placement/cluster_facts.h"

#include <algorithm>

namespace paramo {

const ServerFacts& ClusterFacts::Of(uint32_t server) const {
  static const auto* const kUnknown = new ServerFacts();
  const auto found = servers.find(server);
  return found == servers.end() ? *kUnknown : found->second;
}

bool ClusterFacts::IsUp(const ServerLife& life) const {
  const ServerFacts& server = Of(life.server);
  return server.incarnation == life.incarnation && server.IsUp();
}

bool ClusterFacts::CanTakeOver(ShardId shard, const ServerLife& life) const {
  const ServerFacts& server = Of(life.server);
  return IsLive(shard, life) && !server.stopping &&
         !server.damaged.contains(shard);
}

// A server that only clients cannot reach is a sound backup.
bool ClusterFacts::CanReplicate(uint32_t server) const {
  const Sickness sickness = progress.SicknessOf(server);
  return sickness == Sickness::kNone || sickness == Sickness::kUnreached;
}

bool ClusterFacts::CanLearn(const ReplicaSet& set, uint32_t server) const {
  return CanReplicate(server) && !progress.IsBroken(set.primary, server);
}

// A full disk stalls a server, but that is for the admission to report.
bool ClusterFacts::CanReceive(ShardId shard, const ReplicaSet& set,
                              uint32_t server) const {
  const ServerFacts& entry = Of(server);
  const ServerLife life = {server, entry.incarnation.value_or(0)};
  return entry.TakesShards() && !Names(set.in_sync, life) &&
         !NamesServer(set.learners, server) && !HasStopped(shard, life) &&
         !set.conflicting.contains(server) &&
         (entry.IsFull() || CanLearn(set, server));
}

size_t ClusterFacts::CountLive(ShardId shard, const ReplicaSet& set) const {
  return std::ranges::count_if(
      set.in_sync, [&](const ServerLife& life) { return IsLive(shard, life); });
}

size_t ClusterFacts::CountUseful(ShardId shard, const ReplicaSet& set) const {
  return std::ranges::count_if(set.in_sync, [&](const ServerLife& life) {
    return IsUseful(shard, life);
  });
}

int ClusterFacts::CountWorkingLinks(const ReplicaSet& set,
                                    uint32_t server) const {
  return static_cast<int>(
      std::ranges::count_if(set.in_sync, [&](const ServerLife& life) {
        return life.server != server && IsUp(life) &&
               !progress.IsBroken(server, life.server);
      }));
}

std::vector<uint32_t> ClusterFacts::UsefulServers(ShardId shard,
                                                  const ReplicaSet& set) const {
  std::vector<uint32_t> useful;
  for (const auto* lives : {&set.in_sync, &set.learners}) {
    for (const ServerLife& life : *lives) {
      if (IsUseful(shard, life)) useful.push_back(life.server);
    }
  }
  return useful;
}

bool ClusterFacts::IsWhole(ShardId shard, const ReplicaSet& set) const {
  return set.epoch != 0 && !set.fencing && set.in_sync.size() >= replicas &&
         std::ranges::all_of(set.in_sync, [&](const ServerLife& life) {
           return IsUseful(shard, life) && !Of(life.server).stopping;
         });
}

}  // namespace paramo
