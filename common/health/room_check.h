// Whether the disks have room for all replicas, also after losing a server.
#pragma once

#include <string>

#include "common/health/findings.h"

namespace paramo::health {

// Lists the servers that lack disk space for replicas, with the amounts.
Names ListLackingRoom(const v1::ClusterState& state);

// Names the servers that shards wait for, with their time left. May be empty.
std::string DescribeGraces(const v1::ClusterState& state);

Result CheckRoom(const Observation& seen);

}  // namespace paramo::health
