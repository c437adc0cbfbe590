// Adds up what the servers' storage did during a run, across their restarts.
#pragma once

#include <sys/types.h>

#include <map>

#include "absl/status/status.h"
#include "tests/chaos/cluster.h"
#include "tests/chaos/report.h"

namespace paramo::chaos {

// Threads: one.
class StorageWatch {
 public:
  // Reads the metrics of all servers. Call it before each fault, because a
  // killed server's counters are lost. A server that does not respond keeps its
  // previous reading.
  void Read(ChaosCluster& cluster);

  // Checkpoints are counted in the servers' logs.
  StorageWork Total(ChaosCluster& cluster) const;

 private:
  std::map<pid_t, StorageWork> by_process_;
};

// Errors: FAILED_PRECONDITION  names the first kind of work that did not happen
absl::Status CheckExercised(const StorageWork& work, bool expects_checkpoints);

}  // namespace paramo::chaos
