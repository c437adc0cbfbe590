// The setting --small-disks: the rows leave no room to replace a whole server.
#pragma once

#include <cstdint>

#include "absl/status/status.h"
#include "tests/chaos/cluster.h"

namespace paramo::chaos {

inline constexpr uint64_t kSmallDiskBytes = uint64_t{160} << 20;

// Adds a table that takes most of the room that copies may use.
absl::Status AddBallast(ChaosCluster& cluster, int replicas);

// Fails unless that table is intact and some copy was refused for lack of room.
absl::Status CheckSmallDisks(ChaosCluster& cluster, int replicas);

}  // namespace paramo::chaos
