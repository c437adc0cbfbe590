// The life of a worker that trains in a Group with the job's other workers.
#pragma once

#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "paramo/group.h"
#include "worker/step/trainer.h"

namespace paramo {

// Joins the group, calls Train, and waits for the other workers to finish.
// Life: made for a membership of the job, Run once. Borrows all it is given.
// Threads: one.
class GroupTrainer {
 public:
  virtual ~GroupTrainer() = default;

  // Only the addresses of `network` are used. Errors: as Trainer::Run.
  absl::StatusOr<Trainer::Ending> Run(Cluster& cluster,
                                      const GroupOptions& network);

 protected:
  explicit GroupTrainer(const TrainerOptions& options);

  // Runs through as many generations as it takes to finish the job.
  virtual absl::Status Train() = 0;
  // Whether a waiting collective should give up. Threads: any.
  virtual bool interrupted() const { return !CheckJob().ok(); }

  // Waits until the group has at least `needed` ranks and all live members of
  // the job, so that runs sum in the same order. Returns true if other workers
  // have already finished the job.
  absl::StatusOr<bool> AwaitWorkers(size_t needed = 1);

  static bool IsTransient(const absl::Status& status);
  absl::Status CheckJob() const;
  absl::Status Check() const;  // also fails once the generation has ended
  void ReportIfDue();

  const TrainerOptions& options_;
  const JobFile& file_;
  Membership& job_;
  const SteadyClock time_;

  std::unique_ptr<Group> group_;
  StepMeter meter_{options_.trace};
  WorkerProgress progress_;
  TrainingProgress shown_progress_{file_.epochs, file_.workers, time_};

 private:
  absl::Status Join(Cluster& cluster, GroupOptions options);
  absl::Status MeetAt(const std::string& barrier);
  void Report();

  const ClusterStats stats_at_start_;
  absl::Duration reported_at_ = -absl::InfiniteDuration();
};

}  // namespace paramo
