// The negative controls: each seeded bug must break an invariant within its
// number of seeds. A checker that has never failed proves nothing.
#pragma once

#include <cstdint>
#include <vector>

#include "tests/sim/sim.h"

namespace paramo::sim {

struct Control {
  const char* name;
  void (*plant)(Bugs&);
  uint64_t seeds_max;
  bool gray = false;  // see Options
  bool leases = false;
  uint64_t first_seed = 1;  // near one that catches a rare bug
  bool older_disks = false;
  bool late_replica = false;
};

const std::vector<Control>& Controls();

}  // namespace paramo::sim
