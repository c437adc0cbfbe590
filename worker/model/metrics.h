// Compares a model's outputs with the labels.
#pragma once

#include <cstdint>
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
  //
  // If the batches had groups, the figure held_out_group_auc is the mean AUC of
  // the groups, each weighted by the sum of its examples' weights. It leaves
  // out the groups without an AUC, and is NaN if none remains.
  Evaluation Finish();

 private:
  struct GroupMember {
    uint64_t group = 0;
    std::pair<float, float> scored;
  };

  void AddGroupAuc(Evaluation& result);
  void CompareWithConstant(Evaluation& result) const;

  const bool regression_;
  // Each logit with its weight, which is negated for the negative class.
  std::vector<std::pair<float, float>> scored_;
  bool is_grouped_ = false;
  std::vector<GroupMember> members_;
  double weight_ = 0;
  double loss_ = 0;  // weighted sums
  decltype(HeldOutLoss::parts) loss_parts_ = {};
  double score_ = 0;
  double label_ = 0;
  double label_squares_ = 0;
  double curvature_ = 0;
  double examples_ = 0;
};

}  // namespace paramo
