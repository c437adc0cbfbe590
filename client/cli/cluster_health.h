// Collects what the health checks need, for `paramo doctor` and `status`.
#pragma once

#include <vector>

#include "absl/time/time.h"
#include "client/cli/output.h"
#include "client/core/control/control.h"
#include "common/health/checks.h"

namespace paramo::cli {

struct ClusterHealth {
  std::vector<health::Process> processes;
  std::vector<health::Finding> findings;
};

// Asks the addresses of `control` and every server that is up, concurrently.
// A process that does not respond becomes a finding.
// Cost: blocks for up to three times `timeout`.
ClusterHealth FetchHealth(client::Control& control,
                          const v1::ClusterState& state,
                          absl::Duration timeout);

Records FindingRecords(const std::vector<health::Finding>& findings);

}  // namespace paramo::cli
