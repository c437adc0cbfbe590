// The check for limits that a cluster approaches as it ages.
#pragma once

#include "common/health/findings.h"

namespace paramo::health {

// Warns at three quarters of a limit; see docs/internals/lifetimes.md.
Result AgeLimits(const Observation& seen);

}  // namespace paramo::health
