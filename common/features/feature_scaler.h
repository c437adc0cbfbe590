// Statistics of the training data, and the scaling of numeric features that
// `data.scaling` specifies (docs/train/data.md).
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "absl/types/span.h"
#include "common/features/batch.h"
#include "common/features/column_profile.h"
#include "common/features/example.h"
#include "common/features/moments.h"

namespace paramo {

// The model sees (x - mean) / deviation instead of x.
struct Standardizer {
  // By Chebyshev's inequality, at most 1/16 of the training data is that far.
  static constexpr int kFarDeviations = 4;
  // With ExampleFormat::limits_outliers, no feature is farther than this.
  static constexpr int kDeviationsMax = 10;

  double mean = 0;
  double deviation = 1;  // above 0

  float Apply(float x) const {
    return static_cast<float>((x - mean) / deviation);
  }
  double Invert(float x) const { return x * deviation + mean; }
};

struct ScalingStatistics {
  // By key, for Scaling::kStandard. Other numeric features become 0.
  absl::flat_hash_map<uint64_t, Standardizer> features;
  Standardizer label;           // of a regression
  ColumnProfiles columns = {};  // of all runs that recorded them
};

// Threads: const methods from any, once the statistics are complete.
class FeatureScaler {
 public:
  explicit FeatureScaler(const ExampleFormat& format);

  // Whether Observe has any effect.
  bool observes_features() const {
    return scaling_ == Scaling::kStandard && numeric_fields_ > 0;
  }

  // Add a training example, and the label of a regression, to the statistics.
  void Observe(absl::Span<const Feature> features);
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

  // Prefers the statistics of a trained model to the observed ones.
  void Keep(ScalingStatistics statistics) { kept_ = std::move(statistics); }

  ScalingStatistics ComputeStatistics() const;
  Standardizer label() const;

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

  // Scales one example in place. Its numeric features must come first.
  void ScaleExample(size_t example, SparseFeatures& sparse) const;

  // Appends one such example to `out`.
  void AppendScaled(absl::Span<const Feature> features,
                    SparseFeatures& out) const;

 private:
  Moments MomentsOf(uint64_t key) const;
  std::optional<Standardizer> Find(uint64_t key) const;

  const Scaling scaling_;
  const size_t numeric_fields_;
  // LIBSVM omits zeros, so shifting the other values would change their
  // meaning.
  const bool center_;
  const bool limits_outliers_;
  std::vector<float> logarithms_;  // of small counts, for Scaling::kLog
  absl::flat_hash_map<uint64_t, Moments> moments_;
  // With limits_outliers_, Finish derives the features' moments from these.
  absl::flat_hash_map<uint64_t, BinnedMoments> binned_;
  ColumnProfiles columns_;
  std::optional<ScalingStatistics> kept_;
};

}  // namespace paramo
