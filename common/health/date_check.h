// Whether the clocks of the servers and coordinators agree on the date.
#pragma once

#include <string>

#include "common/health/findings.h"

namespace paramo::health {

// Describes `state.dates()`, which must be present.
std::string DescribeDates(const v1::ClusterState& state);

Result CheckDates(const Observation& seen);

}  // namespace paramo::health
