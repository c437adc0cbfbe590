// What health says about outages and recoveries: why shards are offline, which
// copies conflict, and what was lost.
#pragma once

#include <cstddef>
#include <optional>
#include <string>

#include "common/health/findings.h"

namespace paramo::v1 {
class Shard;
}  // namespace paramo::v1

namespace paramo::health {

struct OutageCause {
  std::string cause;
  std::string advice;
};

// Explains an offline shard. Returns nothing if a server that may have an
// intact replica is merely down or out of reach.
std::optional<OutageCause> ExplainOutage(const v1::ClusterState& state,
                                         const v1::Shard& shard);
// Likewise for the first offline shard, unless any other waits for a server.
std::optional<OutageCause> ExplainOutage(const v1::ClusterState& state);

// Counts the unacknowledged losses of tables that still exist.
size_t CountLosses(const v1::ClusterState& state);
size_t CountConflicts(const v1::ClusterState& state);

Result CheckLosses(const Observation& seen);
Result CheckConflicts(const Observation& seen);

}  // namespace paramo::health
