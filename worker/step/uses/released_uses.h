// What an unfinished job of an earlier release has stored for model.l2
// (docs/formats/model.md).
#pragma once

#include <span>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/data/split/training_summary.h"
#include "worker/data/uses/key_uses.h"
#include "worker/job/job_file.h"
#include "worker/step/stored/use_tags.h"

namespace paramo {

// Releases 0.8.0 and 0.9.0 write the table PREFIX.uses, and earlier ones list
// the keys in the model's training summary.
// Borrows its arguments. Errors: those of the cluster. Threads: one.
class ReleasedUses {
 public:
  // `listed` has keys only if a release before 0.8.0 wrote it.
  ReleasedUses(Cluster& cluster, const JobFile& job,
               std::span<const TrainingSummary::Key> listed = {})
      : cluster_(cluster), job_(job), listed_(listed) {}

  // Also returns false after an error.
  bool HasTable() const { return OpenTable().ok(); }

  // Replaces present weights with those at the start of the job, of which the
  // earlier release may have trained a part.
  absl::Status KeepStartWeights(std::span<UsedKey> keys) const;

  // Adds the uses of a finished job to the tags, which the earlier release did
  // after its last step. Returns false without the table.
  // Cost: a scan of the table, and a write of each of its keys.
  absl::StatusOr<bool> Commit(const UseTags& use_tags) const;

  // Drops the table if it exists.
  absl::Status Drop() const;

 private:
  absl::StatusOr<Table> OpenTable() const;

  Cluster& cluster_;
  const JobFile& job_;
  const std::span<const TrainingSummary::Key> listed_;
};

}  // namespace paramo
