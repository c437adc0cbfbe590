// The training loop of strategies pipeline and tensor, in which each worker
// holds a part of the model. See docs/internals/collectives.md.
#pragma once

#include <atomic>
#include <cstdint>
#include <vector>

#include "worker/parallel/parallel_step.h"
#include "worker/parallel/part_checkpoint.h"
#include "worker/replicated/group_trainer.h"

namespace paramo {

// Every generation needs all workers and starts from the servers' checkpoint.
// Steps are deterministic, so a failure does not change the result.
class ParallelTrainer final : public GroupTrainer {
 public:
  // `tables` are the model's tensors. `options.step` is not used.
  ParallelTrainer(const TrainerOptions& options, const Checkpoint& checkpoint,
                  const std::vector<Table>& tables)
      : GroupTrainer(options), checkpoint_(checkpoint), tables_(tables) {}

 private:
  // What the ranks agree on after each step.
  struct Requests {
    bool snapshot = false;
    bool stop = false;
  };

  absl::Status Train() override;
  bool interrupted() const override;

  absl::Status RunGeneration();
  absl::Status TrainPart(ModelPart& part);
  absl::StatusOr<Requests> RunStep(ParallelStep& work, uint64_t step);
  absl::Status EndEpoch(ParallelStep& work, PartCheckpoint& store,
                        uint64_t step);

  const Checkpoint& checkpoint_;
  const std::vector<Table>& tables_;
  // While it is set, a request to stop waits until all ranks have saved. The
  // channels' threads read it; it orders no other memory.
  std::atomic<bool> stepping_ = false;
  uint64_t counted_steps_ = 0;  // repeated steps add no examples
  absl::Duration step_time_;
  absl::Duration compute_time_;
};

}  // namespace paramo
