// The check for prefixes that are close to their quota of stored bytes.
#pragma once

#include "common/health/findings.h"

namespace paramo::health {

// Reads the leading coordinator's metrics. Has no result without such quotas.
Result CheckQuotas(const Observation& seen);

}  // namespace paramo::health
