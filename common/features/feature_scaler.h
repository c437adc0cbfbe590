// Statistics of the training data, and the scaling of numeric features that
// `data.scaling` specifies (docs/train/data.md).
#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "common/features/batch.h"
#include "common/features/column_profile.h"
#include "common/features/example.h"
#include "common/features/moments.h"
#include "common/features/scaling_statistics.h"

namespace paramo {

// Threads: const methods from any, once the statistics are complete.
class FeatureScaler {
 public:
  explicit FeatureScaler(const ExampleFormat& format);

  // Whether Observe has any effect.
  bool observes_features() const {
    return scaling_ == Scaling::kStandard && numeric_fields_ > 0;
  }

  // Add a training example, and the label of a regression, to the statistics.
  void Observe(std::span<const Feature> features);
  void ObserveLabel(double label);
  // Adds the weight of a classifier's training example.
  void ObserveWeight(bool is_positive, double weight);

  // Completes the statistics, after the last Observe or Merge.
  void Finish();

  // Adds to ScalingStatistics::columns, whatever is kept.
  void AddProfiles(const ColumnProfiles& part) {
    MergeProfiles(part, columns_);
  }

  // Returns the means and deviations, for Merge: 32 bytes per feature, or per
  // magnitude of a feature whose outliers are limited.
  std::string Encode() const;

  // Adds the examples that another scaler observed. The last bits of the result
  // depend on the order of the calls.
  // Errors: DATA_LOSS if `encoded` is malformed.
  absl::Status Merge(absl::string_view encoded);

  void Clear();

  // Prefers the statistics of a trained model to the observed ones, which only
  // extend them.
  void Keep(ScalingStatistics statistics);

  ScalingStatistics ComputeStatistics() const;
  Standardizer label() const { return applied_.label; }

  // How many values of a standardized feature were observed.
  double count(uint64_t key) const;

  // What was observed, whatever is kept, unless there are too few values to
  // judge. The deviation may be 0.
  std::optional<Standardizer> Observed(uint64_t key) const;
  std::optional<Standardizer> ObservedLabel() const;

  // Of all labels that ObserveLabel got, however few.
  Moments label_moments() const;
  // The sum of what ObserveWeight got for a class.
  double class_weight(bool is_positive) const;

  // Scales one example in place, and may change the keys of its numeric
  // features. Its features must be in the order of their fields.
  void ScaleExample(size_t example, SparseFeatures& sparse) const;

  // Appends one such example to `out`.
  void AppendScaled(std::span<const Feature> features,
                    SparseFeatures& out) const;

 private:
  Moments MomentsOf(uint64_t key) const;
  void ApplyObserved();
  void Standardize(uint64_t& key, float& value) const;
  void LimitLists(size_t example, SparseFeatures& sparse) const;
  bool IsTime(uint64_t key) const;

  const Scaling scaling_;
  const size_t numeric_fields_;
  // LIBSVM omits zeros, so shifting the other values would change their
  // meaning.
  const bool center_;
  const bool limits_outliers_;
  const bool records_reach_;
  const bool limits_lists_;
  std::vector<float> logarithms_;  // of small counts, for Scaling::kLog
  absl::flat_hash_map<uint64_t, Moments> moments_;
  // With limits_outliers_, Finish derives the features' moments from these.
  absl::flat_hash_map<uint64_t, BinnedMoments> binned_;
  absl::flat_hash_map<uint64_t, OrdinaryValues> ordinary_;  // set by Finish
  ColumnProfiles columns_;
  ScalingStatistics applied_;  // set by Finish and Keep; lacks columns_
  bool is_kept_ = false;
};

}  // namespace paramo
