// The check for erasure logs that approach their limit.
#pragma once

#include <cstddef>

#include "common/health/findings.h"

namespace paramo::health {

// Returns the keys of the largest log, or 0.
size_t CountErasedKeys(const v1::ClusterState& state);

// Warns above three quarters of the limit.
Result CheckErasureLogs(const Observation& seen);

}  // namespace paramo::health
