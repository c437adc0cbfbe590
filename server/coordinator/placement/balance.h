// Spreads the replicas and primaries of one copyset evenly over its servers.
// A pure function, so that it is tested without a cluster.
#pragma once

#include <cstdint>
#include <vector>

#include "server/coordinator/placement/shares.h"
#include "server/coordinator/placement/zones.h"

namespace paramo {

// The servers that hold a shard, its primary first.
using ShardServers = std::vector<uint32_t>;

// Returns `replicas` of `servers` for each shard, or all if there are fewer.
// The replicas of a shard use as many zones and hosts as possible. As far as
// that allows, the servers' numbers of replicas differ by at most one, and so
// do their numbers of primaries. With two replicas, a server backs up at most
// about half of the shards that another one leads. Replicas and primaries stay
// where they are in `current` unless these rules require a move, so a result is
// its own result. A server with a reduced share gets fewer replicas in
// proportion.
//
// Shapes: `servers` is ascending; `current` names no other servers.
// Cost:   about linear in the shards, for a given number of servers.
std::vector<ShardServers> BalanceCopyset(
    const std::vector<uint32_t>& servers,
    const std::vector<ShardServers>& current, const Zones& zones,
    size_t replicas, const Shares& shares = {});

}  // namespace paramo
