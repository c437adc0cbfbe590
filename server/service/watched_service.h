// Reports the errors of calls beside the data path as troubles.
#pragma once

#include "common/health/troubles.h"
#include "common/transport/server/side_call.h"

namespace paramo {

// Returns `service` with every outcome noted as Activity::kScan. `troubles`
// outlives its calls.
SideService WatchService(SideService service, health::Troubles& troubles);

}  // namespace paramo
