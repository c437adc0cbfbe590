#include "worker/model/metrics.h"

#include <algorithm>
#include <cmath>
#include <span>
#include <utility>
#include <vector>

#include "absl/strings/str_format.h"
#include "common/base/random.h"
#include "common/model/sparse_math.h"

namespace paramo {
namespace {

// Takes examples by ascending score; among equal scores, the negatives first.
class AucSum {
 public:
  // `weight` is negated for the negative class.
  void Add(float score, double weight) {
    if (std::exchange(last_score_, score) != score) lower_ = negatives_;
    if (weight > 0) wins_ += weight * (lower_ + negatives_) / 2;
    (weight > 0 ? positives_ : negatives_) += std::abs(weight);
  }

  double weight() const { return positives_ + negatives_; }
  double auc() const {
    return positives_ > 0 && negatives_ > 0 ? wins_ / (positives_ * negatives_)
                                            : NAN;
  }

 private:
  float last_score_ = 0;
  double wins_ = 0;
  double positives_ = 0;
  double negatives_ = 0;
  double lower_ = 0;  // negatives with a lower score
};

// `count` is the number of examples that make the loss precise. The first test
// allows 5% and about three standard errors of either loss. For rare clicks
// that is a wide margin, so the second test cancels the noise that both losses
// share. It cannot replace the first, because one huge error passes it.
bool IsWorseThanConstant(const HeldOutLoss& loss, const HeldOutLoss& constant,
                         double count) {
  return !(loss.mean <= constant.mean * (1.05 + 3 / std::sqrt(count))) ||
         (loss.mean > 1.1 * constant.mean && IsClearlyWorse(constant, loss));
}

}  // namespace

double Auc(std::vector<std::pair<float, bool>>& scored) {
  for (const auto& [score, label] : scored) {
    if (std::isnan(score)) return score;
  }
  std::sort(scored.begin(), scored.end());
  AucSum sum;
  for (const auto& [score, positive] : scored) {
    sum.Add(score, positive ? 1 : -1);
  }
  return sum.auc();
}

std::string Evaluation::FormatFigures(const char* separator) const {
  std::string text;
  for (const auto& [name, value] : figures) {
    absl::StrAppendFormat(&text, "%s%s %.4f", separator, name, value);
  }
  return text;
}

void Metrics::Add(const Batch& batch, std::span<const float> outputs) {
  is_grouped_ |= !batch.groups.empty();
  for (size_t e = 0; e < batch.size; ++e) {
    const double weight = batch.weights.empty() ? 1 : batch.weights[e];
    const double output = outputs[e];
    weight_ += weight;
    ++examples_;
    curvature_ +=
        weight * (regression_ ? 1 : Sigmoid(output) * Sigmoid(-output));
    const double label = regression_ ? batch.targets[e] : batch.labels[e] != 0;
    double loss = 0;
    if (regression_) {
      loss = weight * (output - label) * (output - label);
      score_ += weight * output;
    } else {
      loss = weight * Logistic(outputs[e], label != 0).loss;
      score_ += weight * Sigmoid(output);
      has_nan_ |= std::isnan(output);
      const auto signed_weight =
          static_cast<float>(label != 0 ? weight : -weight);
      if (!has_nan_) scored_.Add({0, outputs[e], signed_weight});
      if (!has_nan_ && !batch.groups.empty() && batch.groups[e] != 0) {
        members_.Add({batch.groups[e], outputs[e], signed_weight});
      }
    }
    loss_ += loss;
    label_ += weight * label;
    label_squares_ += weight * label * label;
    const size_t part =
        Mix64(static_cast<uint64_t>(examples_)) % loss_parts_.size();
    loss_parts_[part] += loss;
    label_parts_[part].weight += weight;
    label_parts_[part].labels += weight * label;
    label_parts_[part].squares += weight * label * label;
  }
}

Evaluation Metrics::Finish(std::optional<double> training_mean) {
  Evaluation result;
  if (weight_ == 0) weight_ = NAN;  // 0 / 0 would be printed as -nan
  result.curvature = curvature_ / examples_;
  result.loss = loss_ / weight_;
  result.loss_in_parts = {result.loss, loss_parts_};
  for (double& part : result.loss_in_parts.parts) part /= weight_;
  result.metric = regression_ ? std::sqrt(result.loss) : ComputeAuc();
  if (!regression_) {
    result.figures.emplace_back("held_out_log_loss", result.loss);
  }
  if (is_grouped_) AddGroupAuc(result);
  result.figures.emplace_back("mean_score", score_ / weight_);
  result.figures.emplace_back("mean_label", label_ / weight_);
  CompareWithConstant(training_mean, result);
  return result;
}

double Metrics::ComputeAuc() {
  AucSum sum;
  status_.Update(scored_.Drain([&](const ScoredExample& example) {
    sum.Add(example.score, example.weight);
  }));
  return has_nan_ ? NAN : sum.auc();
}

void Metrics::AddGroupAuc(Evaluation& result) {
  double weighted_aucs = 0;
  double weights = 0;
  uint64_t group = 0;  // no member has this one
  AucSum sum;
  const auto end_group = [&] {
    const AucSum ended = std::exchange(sum, {});
    if (std::isnan(ended.auc())) return;
    ++result.ranked_groups;
    weighted_aucs += ended.weight() * ended.auc();
    weights += ended.weight();
  };
  status_.Update(members_.Drain([&](const ScoredExample& example) {
    if (std::exchange(group, example.group) != example.group) {
      end_group();
      ++result.groups;
    }
    sum.Add(example.score, example.weight);
  }));
  end_group();
  result.figures.emplace_back(
      "held_out_group_auc",
      weights > 0 && !has_nan_ ? weighted_aucs / weights : NAN);
}

// `prediction` is a label, or a probability above 0 and below 1.
HeldOutLoss Metrics::ComputeConstantLoss(double prediction) const {
  HeldOutLoss loss = {.mean = 0};
  for (size_t part = 0; part < loss.parts.size(); ++part) {
    const auto [weight, labels, squares] = label_parts_[part];
    const double sum =
        regression_ ? squares - prediction * (2 * labels - prediction * weight)
                    : -labels * std::log(prediction) -
                          (weight - labels) * std::log1p(-prediction);
    loss.parts[part] = sum / weight_;
    loss.mean += loss.parts[part];
  }
  return loss;
}

void Metrics::CompareWithConstant(std::optional<double> training_mean,
                                  Evaluation& result) const {
  const double mean = label_ / weight_;
  const double variance = label_squares_ / weight_ - mean * mean;
  if (!(variance > 1e-12 * mean * mean)) return;  // the labels are all equal
  // A log loss is only as precise as the count of the rarer class.
  const double count = examples_ * (regression_ ? 1 : std::min(mean, 1 - mean));
  const HeldOutLoss best = ComputeConstantLoss(mean);
  result.constant_loss = best.mean;
  result.is_worse_than_constant =
      IsWorseThanConstant(result.loss_in_parts, best, count);
  const double taught = training_mean.value_or(mean);
  if (!regression_ && !(taught > 0 && taught < 1)) return;
  result.is_worse_than_training_mean =
      result.is_worse_than_constant &&
      IsWorseThanConstant(result.loss_in_parts, ComputeConstantLoss(taught),
                          count);
}

}  // namespace paramo
