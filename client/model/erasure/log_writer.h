// Adds erasures to the cluster's logs (docs/internals/erasure.md).
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <span>
#include <string>

#include "absl/status/statusor.h"
#include "client/model/erasure/patience.h"
#include "client/snapshot/cluster_runs.h"
#include "common/snapshot/erasures/erased_key_set.h"

namespace paramo::model {

// By the name of a log, the number of its erasures.
using LogCounts = std::map<std::string, uint64_t>;

// The arguments outlive it. Errors: those of ClusterRuns and the coordinator
// Threads: one.
class LogWriter {
 public:
  LogWriter(Cluster& cluster, const Patience& patience);
  ~LogWriter();

  // Must come first. Moves what release 0.11.0 has recorded to the logs.
  // Errors: FAILED_PRECONDITION  the coordinator runs that release
  absl::Status Start();

  // Returns all keys that the logs have.
  absl::StatusOr<erasure::ErasedKeySet> FetchKeys(
      const std::set<std::string>& logs);

  // Call it before the rows are deleted, to learn whether the keys fit.
  absl::Status Announce(const std::set<std::string>& logs,
                        std::span<const uint64_t> keys);
  // Call it once the rows are deleted.
  absl::Status Confirm(const std::set<std::string>& logs,
                       std::span<const uint64_t> keys);

  // Returns those of `logs` that exist, and those that Start has changed.
  LogCounts ListToShare(const std::set<std::string>& logs) const;

 private:
  struct Known;

  absl::Status Append(const std::string& log, const erasure::Run& run,
                      const client::AppendOptions& options);
  erasure::Run MakeRun(std::span<const uint64_t> keys) const;
  absl::Status Report(const std::string& log,
                      std::span<const uint64_t> migrated_ids);

  Cluster& cluster_;
  const Patience& patience_;
  client::ClusterRuns runs_{cluster_};
  const std::unique_ptr<Known> known_;
};

}  // namespace paramo::model
