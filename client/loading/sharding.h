// Assigns the keys of sparse tables to the shards of a group of replicas. It is
// independent of the training cluster's shards.
#pragma once

#include <cstdint>

#include "common/base/ids.h"
#include "common/base/random.h"

namespace paramo::serving {

struct Sharding {
  uint32_t shard = 0;  // of this replica
  uint32_t count = 1;

  // Replicas of different releases must agree on this function.
  uint32_t ShardOf(Key key) const { return (Mix64(key) >> 32) * count >> 32; }
  bool Owns(Key key) const { return count == 1 || ShardOf(key) == shard; }
};

}  // namespace paramo::serving
