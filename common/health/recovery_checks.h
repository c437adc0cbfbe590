// What health says about recoveries: which servers belong to another cluster,
// which copies conflict, and what was lost.
#pragma once

#include <cstddef>

#include "common/health/findings.h"

namespace paramo::health {

// Counts the unacknowledged losses of tables that still exist.
size_t CountLosses(const v1::ClusterState& state);
size_t CountConflicts(const v1::ClusterState& state);

Result CheckOtherClusters(const Observation& seen);
Result CheckLosses(const Observation& seen);
Result CheckConflicts(const Observation& seen);

}  // namespace paramo::health
