// Ends training when the held-out loss no longer falls (docs/train/data.md).
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/job/job_file.h"

namespace paramo {

class StepWork;

// The lowest held-out loss so far.
struct BestEpoch {
  float epoch = 0;  // 0 before the first evaluation
  float loss = 0;

  // Records the loss after `epochs_done` epochs. Returns whether to stop, and
  // then logs why.
  bool Observe(const JobFile& job, uint64_t epochs_done, double held_out_loss);
};

// The decision of a job's workers. Its state is row 0 of PREFIX.stopping, so it
// survives the worker that evaluates and is part of snapshots.
//
//   evaluator  | pull c | evaluate, write the row | push c | pull c+1 | finish
//   others     | pull c | push c |         wait            | pull c+1 | finish
//
// Under bsp, all workers therefore stop at the same step.
//
// The best epoch is copied to PREFIX.best0.* and PREFIX.best1.* in turn, so a
// complete copy survives a worker that dies while it writes the other.
// Life: must outlive the pulls of part(). Threads: one.
class EarlyStopping {
 public:
  // A job that was just created forgets the decision of an earlier one.
  static absl::StatusOr<EarlyStopping> Open(Cluster& cluster,
                                            const JobFile& job,
                                            bool job_created);
  // For a new job without early stopping: drops the copies of an earlier job.
  static absl::Status DropAbandonedCopies(Cluster& cluster, const JobFile& job);

  // Precedes an evaluation. If the job keeps its best model, and the policy
  // lets the tables change meanwhile, copies the tables and returns the prefix
  // of the copy to evaluate. Otherwise returns "".
  absl::StatusOr<std::string> CopyCandidate();

  // For the worker that has evaluated the parameters of step `clock`.
  absl::Status Observe(uint64_t epochs_done, double held_out_loss,
                       uint64_t clock);

  // Brings the decision up to date.
  absl::Status Refresh();
  // The same within another pull: add part() to the pull, and call TakePulled
  // when the pull has succeeded.
  PullPart part(int side);
  void TakePulled(int side) { row_ = pulled_[side]; }

  // The epochs that were trained, if it has been decided to stop.
  std::optional<uint64_t> epochs() const;
  // Whether step `clock` must not be trained.
  bool StopsAt(uint64_t clock) const;

  // Gives the model's tables the rows of the best epoch, if the job keeps it.
  // For the worker that evaluates, once all steps are applied.
  absl::Status RestoreBest(StepWork& model);
  absl::Status DropCopies() const;

 private:
  EarlyStopping(Cluster& cluster, Table table, const JobFile& job);
  absl::Status Store() const;
  // Overwrites the copy that is not the best one, and returns its number.
  absl::StatusOr<size_t> WriteSpareCopy() const;
  absl::Status MarkCopy(size_t copy, float epoch) const;
  std::string CopyPrefix(size_t copy) const;
  std::string CopyName(size_t copy, const SparseTable& table) const;

  Cluster* cluster_;
  Table table_;
  const JobFile* job_;
  std::vector<float> row_;
  std::vector<std::vector<float>> pulled_;  // by side; written by its pull
  std::optional<size_t> candidate_;         // the copy that is being evaluated
};

}  // namespace paramo
