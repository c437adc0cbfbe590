// Computes and applies the steps of strategies allreduce and hybrid.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <vector>

#include "absl/status/statusor.h"
#include "common/clock/clock.h"
#include "paramo/collective.h"
#include "worker/data/shares/lanes.h"
#include "worker/replicated/embedding_rounds.h"
#include "worker/replicated/gradient_reducer.h"
#include "worker/replicated/local_replica.h"
#include "worker/step/read_ahead.h"
#include "worker/step/slowdown.h"
#include "worker/step/trainer.h"

namespace paramo {

// Compute changes no parameter, so a step can be repeated until Apply.
// Life: one membership; borrows `options`. Threads: one.
class ReplicatedStep {
 public:
  struct Outcome {  // of this worker's batches
    double loss = 0;
    size_t examples = 0;
    StepTimes times;
  };

  // `check` is polled while waiting for the servers.
  ReplicatedStep(const TrainerOptions& options,
                 std::function<absl::Status()> check);
  ~ReplicatedStep();

  LocalReplica& replica() { return replica_; }
  std::span<float> ResidualsAt(uint64_t step) {
    return reducer_.ResidualsAt(step);
  }

  // The epoch that `step` belongs to, or nothing after the last step.
  std::optional<uint64_t> EpochOf(uint64_t step);
  double EpochsBefore(uint64_t step) const { return lanes_.EpochsBefore(step); }

  // The first step to which this worker may contribute.
  uint64_t first_step() const;

  // Divides the batches among a new generation. Returns the first step to which
  // any rank may contribute.
  absl::StatusOr<uint64_t> Distribute(Collective& group);

  // Computes this worker's batches and sums the dense gradients of all ranks.
  absl::StatusOr<Outcome> Compute(Collective& group, uint64_t step);
  absl::Status Apply(uint64_t step);

  // Waits until the servers have this worker's steps below `step`.
  absl::Status Flush(uint64_t step);
  // Under hybrid, waits until the servers have these steps of all ranks. Reads
  // one row of `table`, which may be any table.
  absl::Status AwaitRanks(uint64_t step, const Table& table);

  // Gives the model the parameters of `step`, for StepWork::Evaluate.
  absl::Status LoadModel(uint64_t step);

 private:
  std::vector<BatchId> OwnBatches(uint64_t step);
  absl::Status Load(BatchId id, std::span<const BatchId> following,
                    uint64_t step, StepTimes& times);
  void AddGradients(size_t first);

  const TrainerOptions& options_;
  StepWork& work_;
  const SteadyClock time_;
  Slowdown slowdown_{options_.slow_factor};
  Lanes lanes_;
  ReadAhead reader_;
  LocalReplica replica_;
  GradientReducer reducer_;
  std::optional<EmbeddingRounds> embeddings_;  // hybrid only

  // Of the current generation.
  uint32_t rank_ = 0;
  std::vector<int64_t> first_steps_;  // by rank
  std::vector<int64_t> shares_;       // by rank; empty if all have all data

  // Of the current batch.
  StepInput input_;
  float weight_ = 0;  // its share of the step's examples
  std::vector<std::span<const float>> unadded_;  // gradients, by tensor
};

}  // namespace paramo
