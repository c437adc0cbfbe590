// Lets a client use the cluster's date instead of its own host's.
#pragma once

#include "absl/status/statusor.h"
#include "common/clock/calendar.h"
#include "paramo/cluster.h"

namespace paramo::client {

// Asks the coordinator. Errors: those of Control.
absl::StatusOr<Date> FetchClusterDate(Cluster& cluster);

}  // namespace paramo::client
