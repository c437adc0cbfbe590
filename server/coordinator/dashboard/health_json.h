// The reply to GET api/health.
#pragma once

#include <string>
#include <vector>

#include "common/health/observation.h"
#include "common/metrics/metrics.h"

namespace paramo {
namespace v1 {
class Overview;
}

// Runs the health checks on `overview`, which must have a state, on `servers`
// and on this coordinator's `metrics` and `troubles`. Returns {"verdict": ...,
// "problems": [{"check", "verdict", "found", "advice"}, ...]}.
std::string ComputeHealthJson(const v1::Overview& overview,
                              std::vector<health::Process> servers,
                              const MetricsRegistry& metrics,
                              std::vector<health::Trouble> troubles);

}  // namespace paramo
