// All processes are killed under load, and one in-sync replica returns after
// the others have taken over (rule 3.19).
#pragma once

#include <cstdint>
#include <map>
#include <vector>

#include "common/base/ids.h"
#include "tests/sim/disk.h"
#include "tests/sim/sim.h"

namespace paramo::sim {

class Server;
class World;

// With an odd seed the others return on slightly older disks, and the late
// replica must keep every committed record that they lack. With an even seed
// they return intact, and the shards must heal without a conflict.
class LateReplica {
 public:
  explicit LateReplica(World& world);

  // Call it once everything has started. Ends with all processes running.
  void Run();

 private:
  struct Committed {
    Lsn lsn = 0;
    uint32_t crc = 0;
  };

  void GoBack(const std::vector<Disk>& copies);
  void RestartOthers();
  void AwaitTakeovers();
  void CheckKept();
  void Pass(Micros time);

  World& world_;
  Server& late_;
  std::vector<Server*> others_;
  std::map<ShardId, Committed> only_late_;  // the last such record
};

}  // namespace paramo::sim
