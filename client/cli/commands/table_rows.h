// Whole tables, for commands that look at all rows.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "client/cli/commands.h"
#include "client/core/control/control.h"
#include "paramo/cluster.h"
#include "paramo/status.h"
#include "paramo/table.h"

namespace paramo::cli {

// Floats pulled at once: 4 MiB, one message to each server.
inline constexpr size_t kPullFloats = size_t{1} << 20;

// Converts a status of the client library, with all its details on one line.
absl::Status FromClient(const Status& status);

// Connects to the cluster. A --timeout above the default deadline of calls also
// raises that deadline.
absl::StatusOr<std::unique_ptr<Cluster>> ConnectTo(const ClusterFlags& flags);

// Opens a sparse table.
// Errors: NOT_FOUND         no such table
//         INVALID_ARGUMENT  a dense tensor, whose rows are pieces of one array
absl::StatusOr<Table> OpenSparseTable(Cluster& cluster,
                                      const std::string& name);

// Returns the keys of all rows in ascending order, which takes 8 bytes each.
// Waits up to `timeout` for a shard that has no primary.
absl::StatusOr<std::vector<uint64_t>> ListKeys(Cluster& cluster,
                                               const Table& table,
                                               absl::Duration timeout);

struct TableRows {
  size_t dim = 0;
  std::vector<uint64_t> keys;  // ascending
  std::vector<float> values;   // [keys, dim]
};

// Pulls the rows of `keys` as f32.
absl::StatusOr<TableRows> PullRows(const Table& table,
                                   std::vector<uint64_t> keys);

// Reads every row of a sparse table into memory.
// Errors: as OpenSparseTable, and those of the cluster
absl::StatusOr<TableRows> ReadTable(const std::vector<std::string>& addresses,
                                    const std::string& table,
                                    absl::Duration timeout,
                                    const tls::CredentialsPtr& tls = nullptr);

}  // namespace paramo::cli
