// Has every server remove the deleted rows of a table from its files.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "client/core/control/control.h"

namespace paramo::cli {

struct PurgeTimes {
  absl::Duration call;   // for a process to respond
  absl::Duration total;  // for all of the work
};

// A server whose files may still hold the rows.
struct UnpurgedServer {
  uint32_t id = 0;
  std::string address;
  std::string reason;    // with what to do
  bool retired = false;  // it is down, and was drained or replaced
};

// Covers the rows that were deleted before the call. Reports slow steps on
// stderr.
// Errors: those of the coordinator
//         UNAVAILABLE  a shard has no primary, or shards keep moving
absl::StatusOr<std::vector<UnpurgedServer>> PurgeCluster(
    client::Control& control, uint32_t table, const PurgeTimes& times);

}  // namespace paramo::cli
