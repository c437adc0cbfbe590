#include "worker/model/metrics.h"

#include <algorithm>
#include <cmath>

#include "absl/strings/str_format.h"
#include "common/base/random.h"
#include "common/model/sparse_math.h"

namespace paramo {
namespace {

double SignedWeight(bool positive) { return positive ? 1 : -1; }
double SignedWeight(float weight) { return weight; }

template <typename Label>
double WeightedAuc(std::vector<std::pair<float, Label>>& scored) {
  for (const auto& [score, label] : scored) {
    if (std::isnan(score)) return score;
  }
  // Among equal scores, the negatives come first.
  std::sort(scored.begin(), scored.end());
  double wins = 0;
  double positives = 0;
  double negatives = 0;
  double lower = 0;  // negatives with a lower score
  for (size_t i = 0; i < scored.size(); ++i) {
    if (i > 0 && scored[i].first != scored[i - 1].first) lower = negatives;
    const double weight = SignedWeight(scored[i].second);
    if (weight > 0) wins += weight * (lower + negatives) / 2;
    (weight > 0 ? positives : negatives) += std::abs(weight);
  }
  return positives > 0 && negatives > 0 ? wins / (positives * negatives) : NAN;
}

}  // namespace

double Auc(std::vector<std::pair<float, bool>>& scored) {
  return WeightedAuc(scored);
}

std::string Evaluation::FormatFigures(const char* separator) const {
  std::string text;
  for (const auto& [name, value] : figures) {
    absl::StrAppendFormat(&text, "%s%s %.4f", separator, name, value);
  }
  return text;
}

void Metrics::Add(const Batch& batch, absl::Span<const float> outputs) {
  is_grouped_ |= !batch.groups.empty();
  for (size_t e = 0; e < batch.size; ++e) {
    const double weight = batch.weights.empty() ? 1 : batch.weights[e];
    const double output = outputs[e];
    weight_ += weight;
    ++examples_;
    curvature_ +=
        weight * (regression_ ? 1 : Sigmoid(output) * Sigmoid(-output));
    double loss = 0;
    if (regression_) {
      const double error = output - batch.targets[e];
      loss = weight * error * error;
      score_ += weight * output;
      label_ += weight * batch.targets[e];
      label_squares_ += weight * batch.targets[e] * batch.targets[e];
    } else {
      const bool positive = batch.labels[e] != 0;
      loss = weight * Logistic(outputs[e], positive).loss;
      score_ += weight * Sigmoid(output);
      label_ += positive ? weight : 0;
      scored_.emplace_back(outputs[e], positive ? weight : -weight);
      if (!batch.groups.empty() && batch.groups[e] != 0) {
        members_.push_back({batch.groups[e], scored_.back()});
      }
    }
    loss_ += loss;
    const uint64_t hash = Mix64(static_cast<uint64_t>(examples_));
    loss_parts_[hash % loss_parts_.size()] += loss;
  }
}

Evaluation Metrics::Finish() {
  Evaluation result;
  if (weight_ == 0) weight_ = NAN;  // 0 / 0 would be printed as -nan
  result.curvature = curvature_ / examples_;
  result.loss = loss_ / weight_;
  result.loss_in_parts = {result.loss, loss_parts_};
  for (double& part : result.loss_in_parts.parts) part /= weight_;
  result.metric = regression_ ? std::sqrt(result.loss) : WeightedAuc(scored_);
  if (!regression_) {
    result.figures.emplace_back("held_out_log_loss", result.loss);
  }
  if (is_grouped_) AddGroupAuc(result);
  result.figures.emplace_back("mean_score", score_ / weight_);
  result.figures.emplace_back("mean_label", label_ / weight_);
  CompareWithConstant(result);
  return result;
}

void Metrics::AddGroupAuc(Evaluation& result) {
  std::ranges::sort(members_, {}, &GroupMember::group);
  double weighted_aucs = 0;
  double weights = 0;
  std::vector<std::pair<float, float>> scored;
  for (auto next = members_.begin(); next != members_.end();) {
    const uint64_t group = next->group;
    double weight = 0;
    scored.clear();
    for (; next != members_.end() && next->group == group; ++next) {
      scored.push_back(next->scored);
      weight += std::abs(next->scored.second);
    }
    ++result.groups;
    const double auc = WeightedAuc(scored);
    if (std::isnan(auc)) continue;
    ++result.ranked_groups;
    weighted_aucs += weight * auc;
    weights += weight;
  }
  result.figures.emplace_back("held_out_group_auc",
                              weights > 0 ? weighted_aucs / weights : NAN);
}

// The margin is 5% plus about three standard errors. A log loss is only as
// precise as the count of the rarer class.
void Metrics::CompareWithConstant(Evaluation& result) const {
  const double mean = label_ / weight_;
  const double variance =
      (regression_ ? label_squares_ / weight_ : mean) - mean * mean;
  if (!(variance > 1e-12 * mean * mean)) return;  // the labels are all equal
  result.constant_loss =
      regression_ ? variance
                  : -mean * std::log(mean) - (1 - mean) * std::log1p(-mean);
  const double count = examples_ * (regression_ ? 1 : std::min(mean, 1 - mean));
  result.is_worse_than_constant =
      !(result.loss <= result.constant_loss * (1.05 + 3 / std::sqrt(count)));
}

}  // namespace paramo
