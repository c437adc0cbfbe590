// Whether the servers have room for all replicas, also after losing a server.
#pragma once

#include <cstdint>
#include <string>

#include "common/health/findings.h"

namespace paramo::health {

// A server is unstable once it has used up its grace in this many failures. One
// crash can count twice, if a primary notices it before the coordinator.
inline constexpr uint32_t kUnstableFailures = 3;

// Lists the servers that lack disk space for replicas, with the amounts.
Names ListLackingRoom(const v1::ClusterState& state);

// Names the servers that shards wait for, with their time left. May be empty.
std::string DescribeGraces(const v1::ClusterState& state);

// Says why several servers keep one replica, although nobody has chosen that.
Finding ExplainSingleReplica(const v1::ClusterState& state);

Result CheckRoom(const Observation& seen);

}  // namespace paramo::health
