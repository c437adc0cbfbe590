// The coordinator's flags for timeouts, leases and graces, and the defaults
// that follow from the size of the cluster and from each other.
#pragma once

#include "common/config/config.h"
#include "server/coordinator/coordinator.h"

namespace paramo {

// Parsing `config` then fills in these times of `options`, which outlives it.
void DeclareTimeFlags(Config& config, CoordinatorOptions& options);

}  // namespace paramo
