// Collects what the health checks need, for `paramo doctor` and `status`.
#pragma once

#include <string>
#include <vector>

#include "absl/time/time.h"
#include "client/cli/output.h"
#include "client/core/control/control.h"
#include "common/health/checks.h"

namespace paramo::cli {

// A process that stands still should not keep the rest from being shown.
inline constexpr absl::Duration kStatsTime = absl::Seconds(2);

struct ClusterHealth {
  std::vector<health::Process> processes;
  std::vector<health::Finding> findings;
};

// Asks the addresses of `control` and every server that is up, concurrently.
// A process that does not respond becomes a finding.
// Cost: blocks for up to five times `timeout`.
ClusterHealth FetchHealth(client::Control& control,
                          const v1::ClusterState& state,
                          absl::Duration timeout);

// Asks the coordinators of `control`, and the servers too if `state` is in
// doubt (shard_service.h).
// Cost: blocks for up to three times kStatsTime.
std::vector<health::Process> FetchWitnesses(client::Control& control,
                                            const v1::ClusterState& state);

// Asks every server that is up.
// Cost: blocks for up to twice kStatsTime.
std::vector<health::Process> FetchServers(client::Control& control,
                                          const v1::ClusterState& state);

// A line of warning if `processes` has coordinators and none of them leads.
std::string NoLeaderText(const std::vector<health::Process>& processes);

Records FindingRecords(const std::vector<health::Finding>& findings);

}  // namespace paramo::cli
