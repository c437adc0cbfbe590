// Has every server remove the deleted rows of a table from its files.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "client/core/control/control.h"
#include "client/model/erasure/patience.h"

namespace paramo::model {

inline constexpr uint32_t kNoPurgedTable = 0;

// A server whose files may still hold the rows.
struct UnpurgedServer {
  uint32_t id = 0;
  std::string address;
  std::string reason;    // with what to do
  bool retired = false;  // it is down, and was drained or replaced
};

// Covers the rows that were deleted before the call. With kNoPurgedTable, it
// removes only what dropped tables have left. Errors: those of the coordinator
//         UNAVAILABLE  a shard has no primary, or shards keep moving
absl::StatusOr<std::vector<UnpurgedServer>> PurgeCluster(
    client::Control& control, uint32_t table, const Patience& patience);

}  // namespace paramo::model
