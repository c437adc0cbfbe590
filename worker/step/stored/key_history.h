// The history of each key for model.l2, on the servers
// (docs/adr/0030-daily-runs.md). The tag of the row with a key's weight holds
// the key's uses by finished runs. While a job runs, PREFIX.uses holds the
// KeyUses of the keys in the job's data.
#pragma once

#include <cstdint>
#include <functional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/data/split/training_history.h"
#include "worker/step/stored/model_state.h"
#include "worker/step/workload.h"

namespace paramo {

// The row of PREFIX.uses.
enum UsesColumn : size_t { kUsesNow, kUsesEarlier, kStartWeight, kUsesColumns };

// Drops PREFIX.uses if it exists. Errors: those of the cluster.
absl::Status DropUsesTable(Cluster& cluster, const JobFile& job);

// Several workers may call the same method at once, and repeat it after any
// failure. Borrows the cluster. Threads: one.
// Errors: those of the cluster; FAILED_PRECONDITION if a server is too old.
class KeyHistory {
 public:
  struct Start {
    const Workload& work;
    size_t rank = 0;
    // Has keys only if a release before 0.8.0 wrote it.
    const TrainingHistory& released;
    std::function<absl::Status()> check;  // an error interrupts Freeze
  };

  static absl::StatusOr<KeyHistory> Open(Cluster& cluster, const JobFile& job);

  // Sets the uses of those keys that have a row.
  absl::Status Store(std::span<const TrainingHistory::Key> keys) const;
  // Returns the history of those `weights` that have any.
  absl::StatusOr<std::vector<TrainingHistory::Key>> Fetch(
      const TableState& weights) const;

  // Whether no row has any uses. Cost: a scan up to the first row with uses.
  absl::StatusOr<bool> IsEmpty() const;
  // Removes the uses of all rows. Cost: a scan.
  absl::Status Clear() const;

  // Completes PREFIX.uses and returns it. No worker may train before that.
  // Cost: the keys of about two shares in memory.
  absl::StatusOr<Table> Freeze(const Start& start) const;

  // Adds the uses of the job to the tags. Returns false without PREFIX.uses.
  // Cost: one batch of rows in memory.
  absl::StatusOr<bool> Commit() const;

 private:
  KeyHistory(Cluster& cluster, Table weights, std::string uses_name)
      : cluster_(&cluster),
        weights_(std::move(weights)),
        uses_name_(std::move(uses_name)) {}

  absl::Status FreezePart(const Start& start, const Table& uses,
                          size_t part) const;
  absl::Status FreezeKeys(const Start& start, const Table& uses,
                          std::span<const KeyCount> counts) const;
  Status CommitKeys(const Table& uses, const RowBatch& batch) const;

  Status PullWeights(std::span<const uint64_t> keys,
                     std::span<float> weights) const;
  Status PullTags(std::span<const uint64_t> keys, std::span<float> tags) const;
  Status Push(const PushPart& part) const;

  Cluster* cluster_;
  Table weights_;
  std::string uses_name_;
};

}  // namespace paramo
