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
class ShardStats;
class StatsReply;
class TableSpec;
}  // namespace paramo::v1

namespace paramo::cli {

struct RecoveryPlan {
  struct Promotion {
    ShardId shard = 0;
    uint32_t server = 0;  // has the most advanced replica; 0: starts empty
    Lsn last_lsn = 0;
    // That replica was in sync and its files are not known to be damaged or
    // outdated. An older copy of its volume may pass for intact.
    bool intact = false;
    const v1::ShardStats* copy = nullptr;  // points into the planner's `stats`
  };

  std::vector<Promotion> promotions;
  std::vector<ShardId> without_replica;  // offline, and no server has a copy
  // Were in sync for an offline shard, and did not respond.
  std::set<uint32_t> missing_servers;
  // Still replay the log of an offline shard, so their copies cannot be
  // compared.
  std::set<uint32_t> replaying_servers;
  std::vector<ShardId> conflicting;  // offline; only the operator may choose
  std::set<std::string> tables_to_erase_again;
};

// `stats` has the response of each server that gave one, with all its replicas.
RecoveryPlan PlanRecovery(const v1::ClusterState& state,
                          const std::map<uint32_t, v1::StatsReply>& stats);

// Returns the tables whose erased rows `copy` may still have.
std::vector<std::string> ListUndoneErasures(const v1::ClusterState& state,
                                            const v1::ShardStats& copy);

// Describes the acknowledged pushes to `table` that `plan` may lose.
std::string DescribeLoss(const RecoveryPlan& plan, const v1::TableSpec& table);

}  // namespace paramo::cli
