// The rounds of a reference run, whatever the model.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <span>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/dataset.h"
#include "worker/job/job_file.h"
#include "worker/reference/reference.h"
#include "worker/step/step_input.h"

namespace paramo {

// Parameters, and what one round does to them. Threads: one.
class ReferenceModel {
 public:
  virtual ~ReferenceModel() = default;

  // Finds the keys of input.batch. Runs on any thread, during earlier rounds.
  virtual void Prepare(StepInput& /*input*/) const {}

  // One batch per rank, in their order; a batch of size 0 is none. Returns the
  // mean loss over the round's `examples`.
  // `clock` counts rounds from 0.
  virtual double Round(std::span<const StepInput> inputs, size_t examples,
                       uint64_t clock) = 0;

  virtual absl::StatusOr<Evaluation> Evaluate() = 0;
  virtual std::vector<std::vector<float>> TakeWeights() = 0;
  // Makes the present parameters the result, whatever rounds follow.
  virtual void Keep() {}
};

// Errors: those of the data set; OUT_OF_RANGE when the loss is not finite.
absl::StatusOr<ReferenceResult> TrainRounds(
    const JobFile& job, const Dataset& train, ReferenceModel& model,
    const std::function<void(const ReferenceEpoch&)>& on_epoch);

}  // namespace paramo
