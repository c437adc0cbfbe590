// Whether a cluster with one replica has room for a second one.
#pragma once

#include <cstdint>
#include <vector>

#include "server/coordinator/placement/room_ledger.h"
#include "server/coordinator/placement/zones.h"

namespace paramo {

// Returns whether every shard is whole with exactly one replica, and all shards
// together can get another one on `servers`. Cost: O(shards * servers).
bool HasRoomForSecondReplica(const ClusterFacts& facts, const Zones& zones,
                             const std::vector<uint32_t>& servers);

}  // namespace paramo
