#include "client/cli/demo/footprint.h"

#include <algorithm>
#include <map>

#include "common/base/status.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {

absl::StatusOr<Footprint> FetchFootprint(client::Control& control,
                                         absl::Duration timeout) {
  PARAMO_ASSIGN_OR_RETURN(const auto state, control.State(timeout));
  Footprint footprint;
  // The replica with the most rows stands for its shard, so that a shard which
  // is being copied or handed over counts exactly once.
  std::map<uint32_t, v1::ShardStats> shards;
  for (const v1::Server& server : state->servers()) {
    if (server.status() != v1::SERVER_STATUS_UP) continue;
    PARAMO_ASSIGN_OR_RETURN(
        const auto stats,
        control.Stats(server.address(), timeout, /*all_replicas=*/true));
    for (const v1::ShardStats& replica : stats->shards()) {
      v1::ShardStats& fullest = shards[replica.shard()];
      if (replica.rows() >= fullest.rows()) fullest = replica;
    }
    for (const v1::Metric& metric : stats->metrics()) {
      if (metric.name() != "paramo_resident_memory_bytes") continue;
      footprint.server_bytes_max = std::max(
          footprint.server_bytes_max, static_cast<uint64_t>(metric.value()));
    }
  }
  for (const auto& [id, shard] : shards) {
    footprint.rows += shard.rows();
    footprint.row_bytes += shard.bytes();
  }
  return footprint;
}

}  // namespace paramo::cli
