// Converts what an earlier release has stored for model.l2
// (docs/formats/model.md). Releases 0.8.0 and 0.9.0 keep the uses of a job in
// the table PREFIX.uses, and earlier ones list all keys in the model's training
// summary. Several workers may convert at once, and may be killed at any point.
// Errors: those of the cluster.
#pragma once

#include <span>
#include <utility>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/data/split/training_summary.h"
#include "worker/data/uses/key_uses.h"
#include "worker/job/job_file.h"
#include "worker/step/stored/use_tags.h"

namespace paramo {

// Adds the uses of the last job to the tags, if its worker died while it was
// doing so. Cost: a scan of PREFIX.uses, and a write of each of its keys.
absl::Status FinishReleasedCommit(Cluster& cluster, const JobFile& job);

// Drops PREFIX.uses if it exists.
absl::Status DropReleasedUses(Cluster& cluster, const JobFile& job);

// The conversion by the members of a job. They call Open, count the uses with
// KeepStartWeights, and call Remove before their first step.
// Borrows the cluster and the job file. Threads: one.
class ReleasedUses {
 public:
  // Reads the summary, and moves the uses that it lists into the tags.
  // Errors: also DATA_LOSS.
  static absl::StatusOr<ReleasedUses> Open(Cluster& cluster, const JobFile& job,
                                           const UseTags& tags);

  // The summary that the job starts from.
  const TrainingSummary& summary() const { return summary_; }

  // Replaces present weights with those at the start of the job, of which the
  // earlier release may have trained a part.
  absl::Status KeepStartWeights(std::span<UsedKey> keys) const;

  // Removes the list and the table, once the job's UseLists are complete.
  absl::Status Remove() const;

 private:
  ReleasedUses(Cluster& cluster, const JobFile& job, TrainingSummary summary,
               uint64_t summary_version)
      : cluster_(&cluster),
        job_(&job),
        summary_(std::move(summary)),
        summary_version_(summary_version) {}

  Cluster* cluster_;
  const JobFile* job_;
  TrainingSummary summary_;
  uint64_t summary_version_;  // of its record
};

}  // namespace paramo
