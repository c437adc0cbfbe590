// Compares a model's outputs with the labels.
#pragma once

#include <utility>
#include <vector>

#include "absl/types/span.h"
#include "worker/data/dataset.h"
#include "worker/model/evaluation.h"

namespace paramo {

// All figures are weighted by Batch::weights. Threads: one.
class Metrics {
 public:
  explicit Metrics(bool regression) : regression_(regression) {}

  // Shapes: outputs [batch.size], as ExampleScorer::Score returns them.
  void Add(const Batch& batch, absl::Span<const float> outputs);

  // The metric is NaN unless both classes occur with a weight above 0.
  Evaluation Finish();

 private:
  void CompareWithConstant(Evaluation& result) const;

  const bool regression_;
  // Each logit with its weight, which is negated for the negative class.
  std::vector<std::pair<float, float>> scored_;
  double weight_ = 0;
  double loss_ = 0;  // weighted sums
  double score_ = 0;
  double label_ = 0;
  double label_squares_ = 0;
  double curvature_ = 0;
  double examples_ = 0;
};

}  // namespace paramo
