#include "common/health/shard_health.h"

#include <algorithm>
#include <set>
#include <utility>

#include "paramo/v1/monitor.pb.h"

namespace paramo {

const v1::Server& ServerOrDefault(const v1::ClusterState& state, uint32_t id) {
  const auto found = std::ranges::find(state.servers(), id, &v1::Server::id);
  return found == state.servers().end() ? v1::Server::default_instance()
                                        : *found;
}

bool IsUpAndReachable(const v1::Server& server) {
  return server.status() == v1::SERVER_STATUS_UP && !server.out_of_reach();
}

bool IsStalled(const v1::Server& server) {
  return server.status() == v1::SERVER_STATUS_UP &&
         server.sickness() == v1::SICKNESS_STALLED;
}

bool IsRetired(const v1::Server& server) {
  return server.status() == v1::SERVER_STATUS_DOWN && server.drained();
}

bool IsOutdated(const v1::Shard& shard, uint32_t server) {
  return std::ranges::contains(shard.outdated(), server);
}

const v1::FormerIncarnation* FindProof(const v1::Server& server,
                                       const v1::Shard& shard) {
  const auto replica =
      std::ranges::find(shard.in_sync(), server.id(), &v1::Replica::server);
  if (replica == shard.in_sync().end() ||
      std::ranges::contains(server.damaged_shards(), shard.id())) {
    return nullptr;
  }
  for (const v1::FormerIncarnation& former : server.former_incarnations()) {
    if (former.incarnation() == replica->incarnation()) return &former;
  }
  return nullptr;
}

bool HasIntactReplica(const v1::ClusterState& state, const v1::Shard& shard) {
  for (const v1::Replica& replica : shard.in_sync()) {
    const auto server =
        std::ranges::find(state.servers(), replica.server(), &v1::Server::id);
    if (server != state.servers().end() &&
        server->status() == v1::SERVER_STATUS_UP &&
        server->incarnation() == replica.incarnation() &&
        !IsOutdated(shard, replica.server()) &&
        !std::ranges::contains(server->damaged_shards(), shard.id())) {
      return true;
    }
  }
  return false;
}

bool MostAreDown(const v1::ClusterState& state) {
  size_t down = 0, all = 0;
  for (const v1::Server& server : state.servers()) {
    if (IsRetired(server)) continue;
    ++all;
    down += server.status() == v1::SERVER_STATUS_DOWN;
  }
  return down * 2 > all;
}

std::vector<v1::ShardHealth> ComputeShardHealth(const v1::ClusterState& state) {
  std::set<std::pair<uint32_t, uint64_t>> up;
  std::set<uint32_t> stalled;
  std::set<std::pair<uint32_t, uint32_t>> broken;
  for (const v1::Server& server : state.servers()) {
    if (IsUpAndReachable(server)) up.emplace(server.id(), server.incarnation());
    if (IsStalled(server)) stalled.insert(server.id());
    for (const uint32_t peer : server.broken_links()) {
      broken.emplace(server.id(), peer);
    }
  }
  const bool drops_nobody = MostAreDown(state);
  const auto health_of = [&](const v1::Shard& shard) {
    uint32_t replicas = 0;
    bool has_primary = false;
    bool is_blocked = false;  // by a backup that cannot acknowledge
    for (const v1::Replica& replica : shard.in_sync()) {
      if (!up.contains({replica.server(), replica.incarnation()})) continue;
      if (IsOutdated(shard, replica.server())) continue;
      ++replicas;
      has_primary |= replica.server() == shard.primary();
      is_blocked |= stalled.contains(replica.server()) ||
                    broken.contains({shard.primary(), replica.server()});
    }
    if (replicas == 0 && !shard.in_sync().empty()) {
      return v1::SHARD_HEALTH_OFFLINE;
    }
    if (!has_primary || shard.fencing() || stalled.contains(shard.primary())) {
      return v1::SHARD_HEALTH_NO_PRIMARY;
    }
    // A push waits for every in-sync replica until the failed ones are dropped.
    is_blocked |= std::cmp_less(replicas, shard.in_sync_size());
    if (replicas < shard.min_insync() || (drops_nobody && is_blocked)) {
      return v1::SHARD_HEALTH_READ_ONLY;
    }
    return replicas < state.replicas() ? v1::SHARD_HEALTH_UNDER_REPLICATED
                                       : v1::SHARD_HEALTH_OK;
  };
  std::vector<v1::ShardHealth> all(state.shards_size());
  std::ranges::transform(state.shards(), all.begin(), health_of);
  return all;
}

}  // namespace paramo
