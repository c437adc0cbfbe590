// Sends captured rows to the staging tables of a copy. The shard of a key
// depends on its table, so the server assigns the rows as a client of its own
// cluster. This header hides the SDK, whose names clash with the server's.
#pragma once

#include <functional>
#include <memory>
#include <string>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "server/copy/own_cluster.h"

namespace paramo {

// Buffers up to 16 MiB of rows. It cannot be used after an error.
// Errors: ABORTED  the cluster did not respond in time, or the table is gone
//         those of `check` and of Table::Assign
// Threads: one, which it blocks.
class TableSink {
 public:
  struct Target {
    std::string name;
    bool moments = true;  // false gives the rows new optimizer state
  };

  // `check` is polled while the sink waits. An error ends the wait.
  TableSink(OwnCluster cluster, std::function<absl::Status()> check);
  // Cancels the requests that are still in flight after a second.
  ~TableSink();

  // Starts a table, and connects if it is the first.
  // Errors: INVALID_ARGUMENT if its rows do not have `record_bytes`.
  absl::Status Open(const Target& target, size_t record_bytes);
  // Takes whole row records, as in a snapshot's chunks.
  absl::Status Append(absl::string_view records);
  // Ends the table. Returns once all its rows are acknowledged.
  absl::Status Close();

 private:
  struct Client;

  absl::Status Connect();

  const OwnCluster cluster_;
  const std::function<absl::Status()> check_;
  std::unique_ptr<Client> client_;
  size_t record_bytes_ = 0;
};

}  // namespace paramo
