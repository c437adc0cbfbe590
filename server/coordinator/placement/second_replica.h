// Whether a cluster with one replica has room for a second one.
#pragma once

#include <cstdint>
#include <map>
#include <optional>

#include "server/coordinator/placement/cluster_facts.h"
#include "server/coordinator/placement/planner.h"

namespace paramo {

// The values of ServerRoom.Obstacle in cluster.proto.
enum class ReplicaObstacle : uint8_t {
  kNone = 0,
  kDisk = 1,
  kMemory = 2,
  kUnmeasuredMemory = 3,
};
using ReplicaObstacles = std::map<uint32_t, ReplicaObstacle>;  // by server

// Returns the servers that keep the shards from getting another replica on the
// planner's servers, of which there are several. Returns nothing unless every
// shard is whole with exactly one replica, and every server has reported.
// Cost: O(shards * servers), and one plan.
std::optional<ReplicaObstacles> FindSecondReplicaObstacles(
    const ClusterFacts& facts, const Planner& planner);

}  // namespace paramo
