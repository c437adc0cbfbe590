// One seeded scenario of a DiskFleet, with unequal disks and zones, growing
// tables, slow copies, crashes and elections.
#pragma once

#include "tests/sim/sim.h"

namespace paramo::sim {

// Checks that no copy fills a disk, that moves end, and that replicas come back
// whenever there is room. `forget_copies` seeds a bug in the admission.
Result RunRepairScenario(const Options& options, bool forget_copies);

}  // namespace paramo::sim
