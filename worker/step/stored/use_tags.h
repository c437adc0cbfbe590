// The uses of each key for model.l2, on the servers
// (docs/adr/0030-daily-runs.md). The tag of the row with a key's weight holds
// the key's uses.
#pragma once

#include <cstdint>
#include <span>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/data/split/training_summary.h"
#include "worker/data/uses/key_uses.h"
#include "worker/job/job_file.h"
#include "worker/step/stored/model_state.h"

namespace paramo {

std::vector<uint64_t> KeysOf(std::span<const UsedKey> keys);

// Several workers may call the same method at once, and repeat it after any
// failure. Borrows the cluster. Threads: one.
// Errors: those of the cluster.
class UseTags {
 public:
  static absl::StatusOr<UseTags> Open(Cluster& cluster, const JobFile& job);

  const Table& weights() const { return weights_; }
  // So few keys that a small server keeps their rows from one call to the next.
  size_t keys_per_call() const;

  // Sets the uses of those keys that have a row.
  absl::Status Store(std::span<const TrainingSummary::Key> keys) const;
  // Returns the uses of those `weights` that have any.
  absl::StatusOr<std::vector<TrainingSummary::Key>> Fetch(
      const TableState& weights) const;

  // Whether no row has any uses. Cost: a scan up to the first row with uses.
  absl::StatusOr<bool> IsEmpty() const;
  // Removes the uses of all rows. Cost: a scan.
  absl::Status Clear() const;

  // The remaining methods make one call each.

  // Sets `earlier` to the present tags.
  absl::Status ReadTags(std::span<UsedKey> keys) const;
  // Sets `weight` for the keys with earlier uses.
  absl::Status ReadWeights(std::span<UsedKey> keys) const;

  absl::StatusOr<std::vector<float>> PullTags(
      std::span<const uint64_t> keys) const;
  // Skips keys without a row. Requires distinct keys.
  absl::Status PushTags(std::span<const uint64_t> keys,
                        std::span<const float> tags) const;

 private:
  UseTags(Cluster& cluster, Table weights)
      : cluster_(&cluster), weights_(std::move(weights)) {}

  // Calls `visit` with the keys of all rows until it returns false.
  template <typename Visit>
  absl::Status ScanKeys(const char* activity, Visit visit) const;

  Cluster* cluster_;
  Table weights_;
};

}  // namespace paramo
