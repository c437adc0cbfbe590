// Each server's recent traffic, and the check that it is even.
#pragma once

#include <optional>

#include "common/health/findings.h"

namespace paramo::health {

// Bytes per second of the rows that were pulled from or pushed to the server's
// replicas in the last 10 s. Nothing if the server sent no metrics.
std::optional<double> ComputeTraffic(const Process& server);

Result CheckServerTraffic(const Observation& seen);

}  // namespace paramo::health
