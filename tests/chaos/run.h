// One chaos run: a cluster, clients, faults one after another, a verdict.
//
//   settle ---> inject ---> hold ---> heal ---> whole and progressing --.
//     ^                                                                 |
//     '-----------------------------------------------------------------'
//
// A fault is landed, and counts, when requests were in flight on its target,
// every client was being answered before it came, and is again after it. A gray
// failure is held until pushes have resumed (progress_watch.h).
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "client/cli/interrupt.h"
#include "client/cli/local/janitor.h"
#include "tests/chaos/faults.h"
#include "tests/chaos/isolation.h"
#include "tests/chaos/pacing.h"
#include "tests/chaos/report.h"

namespace paramo::chaos {

struct RunOptions {
  int servers = 3;
  int replicas = 2;
  int clients = 4;
  int shards = 16;
  uint64_t faults = 10;  // landed
  std::vector<FaultKind> kinds;
  uint64_t seed = 1;
  std::string durability = "logged";
  std::string store = "embedded";
  std::string rule = "sgd";
  bool evict = false;      // tables do not fit into memory
  bool small_disks = false;  // see small_disks.h
  std::string old_server;  // see ClusterOptions
  absl::Duration failure_timeout;
  absl::Duration crash_grace;
  int server_threads = 0;  // 0: the default
  Pacing pacing;  // the run chooses the file
  // One gray failure in ten lasts this much longer, and the cluster is watched
  // for as long after it.
  absl::Duration linger;
};

// Blocks until the run is over; its findings are in the summary, and so is what
// kept it from ending well. Clean on return, and when killed.
Summary RunChaos(const RunOptions& options, cli::Workplace& workplace,
                 Isolation& isolation, cli::Interrupt& interrupt,
                 Report& report);

}  // namespace paramo::chaos
