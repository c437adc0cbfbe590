// Computes the outputs of a trained FeatureModel.
#pragma once

#include <cstdint>
#include <functional>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "common/features/batch.h"
#include "common/features/feature_scaler.h"
#include "common/model/feature_model.h"
#include "common/model/unseen_values.h"

namespace paramo {

FeatureBatch FeatureBatchOf(const Batch& batch);

// Returns what a user gets for an output of ExampleScorer: a probability, or a
// regression's prediction.
double ScoreOfOutput(float output, const ExampleFormat& format);

// A key that training never saw adds nothing to an output: its embedding counts
// as zero, whatever its initial value. Borrows the model. Threads: one.
class ExampleScorer {
 public:
  // `label` undoes the scaling of a regression's label.
  ExampleScorer(FeatureModel& model, TrainedRows rows,
                const ExampleFormat& format, Standardizer label)
      : model_(model), rows_(std::move(rows)), label_(label), unseen_(format) {}

  using OnUnseen = std::function<void(size_t example, uint32_t field)>;

  // Returns the logit, or a regression's prediction, of each example of
  // `batch`, which must not be empty.
  // Errors: those of the rows; OUT_OF_RANGE if an output is NaN.
  absl::StatusOr<std::vector<float>> Score(const Batch& batch);

  // The same for a batch that the model has prepared as `step`. Calls
  // `on_unseen` for the first value of each field that training never saw.
  absl::StatusOr<std::vector<float>> Score(const Batch& batch,
                                           const SparseStep& step,
                                           const OnUnseen& on_unseen);

  UnseenValues& unseen() { return unseen_; }  // of all batches so far

 private:
  FeatureModel& model_;
  const TrainedRows rows_;
  const Standardizer label_;
  UnseenValues unseen_;
  SparseStep step_;  // keeps its memory between batches
};

}  // namespace paramo
