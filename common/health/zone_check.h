// The checks for zones and hosts whose loss would stop training.
#pragma once

#include <map>
#include <string>

#include "common/health/findings.h"

namespace paramo::health {

// Returns the reason for each such zone, by its name. Judges the layout, so a
// server that is down counts unless it is retired. A cluster in one zone or
// with one replica has chosen not to survive the loss, and has no such zone.
// Cost: O(zones * replicas of all shards).
std::map<std::string, std::string> FindCriticalZones(
    const v1::ClusterState& state);

Result Zones(const Observation& seen);

// Reports the shards whose replicas share a host although another host is up.
Result CheckHosts(const Observation& seen);

}  // namespace paramo::health
