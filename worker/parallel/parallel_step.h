// One rank's share of a training step or an evaluation.
#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "absl/status/statusor.h"
#include "common/clock/clock.h"
#include "worker/data/shares/lanes.h"
#include "worker/parallel/part.h"
#include "worker/parallel/part_layers.h"
#include "worker/step/read_ahead.h"
#include "worker/step/slowdown.h"
#include "worker/step/trainer.h"

namespace paramo {

// All ranks make the same calls. After an error the part's state is undefined.
// Life: one generation; borrows its arguments. Threads: one.
class ParallelStep {
 public:
  struct Outcome {
    double loss = 0;  // this rank's term of the mean; NaN if an update diverged
    size_t examples = 0;  // this rank's share of the count
    StepTimes times;
  };

  ParallelStep(const TrainerOptions& options, ModelPart& part);

  // The epoch that `step` belongs to, or nothing after the last step.
  std::optional<uint64_t> EpochOf(uint64_t step);
  double EpochsBefore(uint64_t step) const { return lanes_.EpochsBefore(step); }

  // Runs the schedule, sums the gradients over the replicas and applies them.
  absl::StatusOr<Outcome> Train(uint64_t step);

  // Returns the test accuracy on every rank.
  absl::StatusOr<double> Evaluate();

 private:
  using Matrix = PartLayers::Matrix;

  struct MicroBatch {
    IndexRange examples;  // of batch_; may be empty if the batch is short
    StageChannel::Transfer input;
    StageChannel::Transfer delta;
    Matrix logits;  // in the last stage
    PartLayers::Tape tape;
  };

  absl::Status ReadBatch(uint64_t step);
  absl::Status RunSchedule();
  void PostReceives(std::vector<MicroBatch>& micro_batches);
  absl::Status Forward(MicroBatch& micro, PartLayers::Tape* tape);
  absl::Status Backward(MicroBatch& micro);
  Matrix LossGradient(MicroBatch& micro);
  absl::StatusOr<size_t> CountCorrect();
  absl::Status AwaitSends();
  absl::Status Sum(Collective& group, std::span<float> values);
  // Attributes the time since the previous call to `phase`.
  void EndPhase(StepPhase phase);

  const Workload& work_;
  Membership& job_;
  Slowdown slowdown_;
  const SteadyClock time_;
  ModelPart& part_;
  PartLayers layers_;
  Lanes lanes_;
  ReadAhead reader_;

  // Of the current step.
  StepInput input_;
  Batch& batch_ = input_.batch;
  size_t global_examples_ = 0;
  std::vector<StageChannel::Transfer> sends_;
  Outcome outcome_;
  absl::Duration phase_began_;
};

}  // namespace paramo
