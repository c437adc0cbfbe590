// Chooses the replica from which each offline shard continues, and works out
// what that may lose.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "common/base/ids.h"

namespace paramo::v1 {
class ClusterState;
class StatsReply;
class TableSpec;
}  // namespace paramo::v1

namespace paramo::cli {

struct RecoveryPlan {
  struct Promotion {
    ShardId shard = 0;
    uint32_t server = 0;  // has the most advanced replica; 0: starts empty
    Lsn last_lsn = 0;
    // That replica was in sync and its files are undamaged, so it lacks only
    // what had not reached the disk.
    bool intact = false;
  };

  std::vector<Promotion> promotions;
  std::vector<ShardId> without_replica;  // offline, and no server has a copy
  // Were in sync for an offline shard, and did not respond.
  std::set<uint32_t> missing_servers;
};

// `stats` has the response of each server that gave one, with all its replicas.
RecoveryPlan PlanRecovery(const v1::ClusterState& state,
                          const std::map<uint32_t, v1::StatsReply>& stats);

// Describes the acknowledged pushes to `table` that `plan` may lose.
std::string DescribeLoss(const RecoveryPlan& plan, const v1::TableSpec& table);

}  // namespace paramo::cli
