#include "common/health/shard_health.h"

#include <algorithm>
#include <set>
#include <utility>

#include "paramo/v1/monitor.pb.h"

namespace paramo {

bool IsUpAndReachable(const v1::Server& server) {
  return server.status() == v1::SERVER_STATUS_UP && !server.out_of_reach();
}

std::vector<v1::ShardHealth> ComputeShardHealth(const v1::ClusterState& state) {
  std::set<std::pair<uint32_t, uint64_t>> up;
  for (const v1::Server& server : state.servers()) {
    if (IsUpAndReachable(server)) up.emplace(server.id(), server.incarnation());
  }
  const auto health_of = [&](const v1::Shard& shard) {
    uint32_t replicas = 0;
    bool has_primary = false;
    for (const v1::Replica& replica : shard.in_sync()) {
      if (!up.contains({replica.server(), replica.incarnation()})) continue;
      ++replicas;
      has_primary |= replica.server() == shard.primary();
    }
    if (replicas == 0 && !shard.in_sync().empty()) {
      return v1::SHARD_HEALTH_OFFLINE;
    }
    if (!has_primary || shard.fencing()) return v1::SHARD_HEALTH_NO_PRIMARY;
    if (replicas < shard.min_insync()) return v1::SHARD_HEALTH_READ_ONLY;
    return replicas < state.replicas() ? v1::SHARD_HEALTH_UNDER_REPLICATED
                                       : v1::SHARD_HEALTH_OK;
  };
  std::vector<v1::ShardHealth> all(state.shards_size());
  std::ranges::transform(state.shards(), all.begin(), health_of);
  return all;
}

}  // namespace paramo
