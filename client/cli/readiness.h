// Whether every shard is served, as `paramo wait cluster`, `paramo cluster
// recover` and a local cluster require before they report success.
#pragma once

#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "client/core/control/control.h"
#include "common/health/observation.h"

namespace paramo::cli {

// Requires that some server among `processes` reports each shard as served. The
// state alone proves nothing, because it may predate the servers' last start.
// Errors: UNAVAILABLE  with the cause and its remedy
absl::Status CheckShardsServed(const v1::ClusterState& state,
                               const std::vector<health::Process>& processes);

// Waits until every shard is served. Then warns of shards that will stay
// read-only, and of refused servers of another cluster.
// Errors: those of CheckShardsServed and Control::State
absl::Status AwaitShardsServed(client::Control& control,
                               absl::Duration timeout);

}  // namespace paramo::cli
