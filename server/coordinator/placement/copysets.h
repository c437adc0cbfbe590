// Divides the servers into copysets: small groups that hold all replicas of
// their shards (docs/internals/placement.md). Unlike the copysets of Cidon and
// others (2013), they do not overlap and have more servers than a shard has
// replicas, so several servers share the load of one that fails.
#pragma once

#include <cstdint>
#include <map>
#include <vector>

#include "server/coordinator/placement/replica_counts.h"
#include "server/coordinator/placement/shares.h"
#include "server/coordinator/placement/zones.h"

namespace paramo {

struct Copyset {
  uint32_t number = 0;            // from 1
  std::vector<uint32_t> servers;  // ascending
  // Proportional to the shards that fit at a given load of its fullest server.
  int capacity = 0;
};

// Returns copysets of about 2 x `replicas` servers, and of at most 3 x
// `replicas` unless a zone or host has too few servers to give each copyset
// one. With one replica, all servers form one copyset.
//
// A server keeps its `previous` number unless the sizes or the domains require
// a change. The servers that hold the fewest replicas change first.
//
// Shapes: `servers` is ascending and not empty.
std::vector<Copyset> FormCopysets(const std::vector<uint32_t>& servers,
                                  const std::map<uint32_t, uint32_t>& previous,
                                  const Zones& zones,
                                  const ReplicaCounts& counts, int replicas,
                                  const Shares& shares = {});

}  // namespace paramo
