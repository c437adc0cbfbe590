// `paramo demo --strategy gossip`: workers without a cluster.
#pragma once

#include "client/cli/demo/demo_options.h"
#include "client/cli/demo/demo_run.h"
#include "client/cli/demo/json_lines.h"

namespace paramo::cli {

// Errors: INVALID_ARGUMENT for flags that need a cluster
absl::Status CompleteGossipOptions(DemoOptions& options);

// Trains, kills the seed peer in mid-run unless --no-kill is given, and
// compares the result with the reference. Errors: as DemoRun::Train.
absl::Status GossipDemo(const DemoOptions& options, ProgressPrinter& printer,
                        JsonLines& json, DemoResult& result);

}  // namespace paramo::cli
