// Brings an erasure to the stores, where other clusters and serving processes
// read it (docs/internals/erasure.md).
#pragma once

#include <map>
#include <set>
#include <string>

#include "absl/status/status.h"
#include "client/model/erasure/log_writer.h"
#include "client/model/erasure/scope.h"

namespace paramo::v1 {
class ShareErasuresRequest;
}  // namespace paramo::v1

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

  // Has the coordinator start with the stores in its list, and updates the
  // others from this process.
  absl::Status Start(LogCounts logs, const ErasureScope& scope);

  // Also brings the coordinator's list in line with the options.
  absl::StatusOr<StoreOutcomes> Finish();

 private:
  // Returns the stores that the coordinator knows. An unfinished one is
  // DEADLINE_EXCEEDED.
  absl::StatusOr<StoreOutcomes> Poll(v1::ShareErasuresRequest request);
  absl::StatusOr<StoreOutcomes> Await();
  // Removes the stores that are forgotten from `stores` too.
  absl::Status AmendList(StoreOutcomes& stores);
  // Returns false if the store needs no such log.
  absl::StatusOr<bool> CopyLogs(const std::string& url,
                                const ErasureScope& scope);

  Cluster& cluster_;
  const EraseOptions& options_;
  const Patience& patience_;
  LogCounts logs_;
  bool is_dropped_ = false;
  std::set<std::string> forgotten_;  // the normalized options_.forget_stores
  std::set<std::string> targets_;    // that this process writes to
  std::set<std::string> added_;      // that the coordinator's list must get
  StoreOutcomes own_;                // of the targets
};

}  // namespace paramo::model
