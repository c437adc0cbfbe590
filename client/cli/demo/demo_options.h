// The command line of `paramo demo`.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "client/cli/commands.h"
#include "client/cli/demo/demo_job.h"
#include "client/cli/local/local_cluster.h"

namespace paramo::cli {

struct DemoOptions {
  DemoJob job;
  LocalClusterOptions cluster;
  std::vector<std::string> neighbours;  // of which packages; debgraph
  std::string json;                     // file, "-" for stdout, or empty
  bool kill_one = false;
  bool no_kill = false;
  bool kill_worker = false;
  bool snapshot_and_restore = false;

  // A server can be spared when another has all it has.
  bool kills() const {
    return !no_kill && cluster.Replicas() > 1 &&
           (kill_one || !snapshot_and_restore);
  }
};

void AddDemoClusterFlags(Config& config, LocalClusterOptions& cluster);

// Fills `options`. Returns an exit status if the demo should not run, after
// printing the help or an error. An error is also stored in `mistake`.
std::optional<int> ParseDemoOptions(const Args& args, DemoOptions& options,
                                    absl::Status& mistake);

}  // namespace paramo::cli
