// The training loop of strategies allreduce and hybrid, in which every worker
// holds the dense parameters. See docs/internals/collectives.md.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "paramo/group.h"
#include "worker/replicated/checkpoint.h"
#include "worker/replicated/replicated_step.h"
#include "worker/step/trainer.h"

namespace paramo {

// Life: made for a membership of the job, Run once. Borrows all it is given.
// Threads: one.
class ReplicatedTrainer {
 public:
  ReplicatedTrainer(const TrainerOptions& options,
                    const Checkpoint& checkpoint);

  // Only the addresses of `network` are used. Errors: as Trainer::Run.
  absl::StatusOr<Trainer::Ending> Run(Cluster& cluster,
                                      const GroupOptions& network);

 private:
  absl::Status Join(Cluster& cluster, GroupOptions options);
  absl::Status Train();
  absl::Status RunGeneration();
  absl::StatusOr<bool> AwaitWorkers();
  absl::Status Synchronize();
  absl::Status Lead(uint64_t epoch);
  absl::Status Evaluate(uint64_t epochs_done);
  absl::Status Finish();
  void SaveBeforeStopping();

  absl::Status MeetAt(const std::string& barrier);
  absl::Status CheckJob() const;
  absl::Status Check() const;
  void Report();

  const TrainerOptions& options_;
  const JobFile& file_;
  Membership& job_;
  const Checkpoint& checkpoint_;
  const SteadyClock time_;
  const ClusterStats stats_at_start_;

  std::unique_ptr<Group> group_;
  ReplicatedStep work_;
  std::optional<uint64_t> step_;  // of the replica; none until it has state

  StepMeter meter_{options_.trace};
  WorkerProgress progress_;
  absl::Duration reported_at_ = -absl::InfiniteDuration();
};

}  // namespace paramo
