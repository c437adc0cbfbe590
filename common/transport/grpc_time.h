// Converts between timeouts and gRPC's deadlines without reading calendar time.
// gRPC's std::chrono interface would use the system clock.
#pragma once

#include "absl/time/time.h"

struct gpr_timespec;

namespace paramo {

// Returns the monotonic deadline that is `timeout` from now. `timeout` may be
// infinite or negative.
gpr_timespec GrpcDeadline(absl::Duration timeout);

// Returns the time until `deadline`, such as a context's raw_deadline(). It is
// negative after the deadline, and infinite for a call without one.
absl::Duration TimeUntil(gpr_timespec deadline);

}  // namespace paramo
