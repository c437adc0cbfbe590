// Compares a model's outputs with the labels.
#pragma once

#include <array>
#include <optional>
#include <span>
#include <string>

#include "absl/status/status.h"
#include "worker/data/dataset.h"
#include "worker/model/evaluation.h"
#include "worker/model/score_sorter.h"

namespace paramo {

// All figures are weighted by Batch::weights. The scores of many examples go to
// `cache_dir`. Threads: one.
class Metrics {
 public:
  explicit Metrics(bool regression, const std::string& cache_dir = "/var/tmp")
      : regression_(regression), scored_(cache_dir), members_(cache_dir) {}

  // Shapes: outputs [batch.size], as ExampleScorer::Score returns them.
  void Add(const Batch& batch, std::span<const float> outputs);

  // The metric is NaN unless both classes occur with a weight above 0.
  //
  // If the batches had groups, the figure held_out_group_auc is the mean AUC of
  // the groups, each weighted by the sum of its examples' weights. It leaves
  // out the groups without an AUC, and is NaN if none remains.
  //
  // Call it once. `training_mean` is the mean label of the training data.
  Evaluation Finish(std::optional<double> training_mean = {});

  // The error of the cache, after which the result of Finish is incomplete.
  const absl::Status& status() const { return status_; }

 private:
  // Weighted sums.
  struct LabelSums {
    double weight = 0;
    double labels = 0;
    double squares = 0;
  };

  double ComputeAuc();
  void AddGroupAuc(Evaluation& result);
  HeldOutLoss ComputeConstantLoss(double prediction) const;
  void CompareWithConstant(std::optional<double> training_mean,
                           Evaluation& result) const;

  const bool regression_;
  ScoreSorter scored_;   // all examples, in one group
  ScoreSorter members_;  // the examples that have a group
  bool is_grouped_ = false;
  bool has_nan_ = false;
  absl::Status status_;
  double weight_ = 0;
  double loss_ = 0;  // weighted sums
  decltype(HeldOutLoss::parts) loss_parts_ = {};
  std::array<LabelSums, HeldOutLoss::kParts> label_parts_ = {};
  double score_ = 0;
  double label_ = 0;
  double label_squares_ = 0;
  double curvature_ = 0;
  double examples_ = 0;
};

}  // namespace paramo
