// Brings an erasure to the stores, where other clusters and serving processes
// read it (docs/internals/erasure.md).
#pragma once

#include <map>
#include <string>

#include "absl/status/status.h"
#include "client/model/erasure/log_writer.h"
#include "client/model/erasure/scope.h"

namespace paramo::model {

// By the URL of a store, the outcome of its update. An empty URL means that the
// cluster may have written to further stores.
using StoreOutcomes = std::map<std::string, absl::Status>;

// The arguments outlive it. Errors: those of the coordinator. Threads: one.
class StoreUpdates {
 public:
  StoreUpdates(Cluster& cluster, const EraseOptions& options,
               const Patience& patience)
      : cluster_(cluster), options_(options), patience_(patience) {}

  // Must come first. Errors: NOT_FOUND if a store of the options has no
  // snapshot
  absl::Status FindOwnTargets(const ErasureScope& scope);

  // Has the coordinator start with the stores that the cluster has written to,
  // and updates the others from this process.
  absl::Status Start(LogCounts logs, const ErasureScope& scope);

  absl::StatusOr<StoreOutcomes> Finish();

 private:
  // Returns the stores that the coordinator knows. An unfinished one is
  // DEADLINE_EXCEEDED.
  absl::StatusOr<StoreOutcomes> Poll(bool is_first);
  absl::Status CopyLogs(const std::string& url, const ErasureScope& scope);

  Cluster& cluster_;
  const EraseOptions& options_;
  const Patience& patience_;
  LogCounts logs_;
  StoreOutcomes own_;  // the stores that this process writes to
};

}  // namespace paramo::model
