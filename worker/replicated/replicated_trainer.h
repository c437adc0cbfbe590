// The training loop of strategies allreduce and hybrid, in which every worker
// holds the dense parameters. See docs/internals/collectives.md.
#pragma once

#include <cstdint>
#include <optional>

#include "absl/status/statusor.h"
#include "worker/replicated/checkpoint.h"
#include "worker/replicated/group_trainer.h"
#include "worker/replicated/replicated_step.h"
#include "worker/replicated/stop_grace.h"

namespace paramo {

class ReplicatedTrainer final : public GroupTrainer {
 public:
  ReplicatedTrainer(const TrainerOptions& options,
                    const Checkpoint& checkpoint);

 private:
  absl::Status Train() override;
  bool interrupted() const override;
  absl::Status CheckDuringStep() const;
  absl::Status RunGenerations();
  absl::Status RunGeneration();
  absl::Status Synchronize();
  absl::Status LoadResiduals(uint64_t step);
  absl::Status SaveResiduals(uint64_t epoch, bool& snapshot);
  absl::Status Lead(uint64_t epoch, bool snapshot);
  absl::Status Evaluate(uint64_t epochs_done, bool is_final);
  absl::StatusOr<bool> StopsEarly(uint64_t epoch);
  absl::Status Finish(uint64_t epochs_done);
  void SaveBeforeStopping();

  const Checkpoint& checkpoint_;
  StopGrace grace_{time_};
  ReplicatedStep work_;
  std::optional<uint64_t> step_;  // of the replica; none until it has state
};

}  // namespace paramo
