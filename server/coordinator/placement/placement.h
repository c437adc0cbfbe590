// Which servers should hold each shard. A pure function, so that it is tested
// without a cluster.
#pragma once

#include <cstdint>
#include <vector>

#include "server/coordinator/placement/balance.h"
#include "server/coordinator/placement/copysets.h"

namespace paramo {

using Placement = std::vector<ShardServers>;  // by shard

// Gives each copyset a number of shards in proportion to its capacity, and
// balances each copyset. A shard stays in the copyset that has most of its
// `current` replicas unless that copyset has too many shards, so a result is
// its own result. Servers in `current` that are in no copyset are ignored.
//
// Shapes: `copysets` is not empty; the result is as long as `current`.
// Cost:   about linear in the shards, for a given number of servers.
Placement PlaceShards(const std::vector<Copyset>& copysets,
                      const Placement& current, const Zones& zones,
                      size_t replicas, const Shares& shares = {});

}  // namespace paramo
