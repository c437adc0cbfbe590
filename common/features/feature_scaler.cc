#include "common/features/feature_scaler.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <vector>

#include "common/features/time_columns.h"

namespace paramo {
namespace {

// The label's moments are stored like those of a feature with this key.
constexpr uint64_t kLabelMomentsKey = 0xff'6c6162656c'ffff;  // "label"
// So are the moments of the weights of the negative and the positive examples.
constexpr uint64_t kClassMomentsKeys[] = {kLabelMomentsKey - 2,
                                          kLabelMomentsKey - 1};

bool IsFeatureKey(uint64_t key) {
  return key < kClassMomentsKeys[0] || key > kLabelMomentsKey;
}

struct EncodedMoments {
  uint64_t key;
  double count, mean, squares;
};
static_assert(sizeof(EncodedMoments) == 32);

constexpr uint32_t kTabulatedCounts = 1 << 14;

float SignedLog(float x) { return std::copysign(std::log1p(std::abs(x)), x); }

}  // namespace

FeatureScaler::FeatureScaler(const ExampleFormat& format)
    : scaling_(format.scaling),
      numeric_fields_(format.numeric_fields()),
      center_(format.csv()),
      limits_outliers_(format.limits_outliers()),
      logarithms_(scaling_ == Scaling::kLog ? kTabulatedCounts : 0) {
  for (size_t i = 0; i < logarithms_.size(); ++i) logarithms_[i] = SignedLog(i);
}

void FeatureScaler::Observe(absl::Span<const Feature> features) {
  if (!observes_features()) return;
  for (const Feature& feature : features) {
    if (feature.field >= numeric_fields_) continue;
    if (limits_outliers_) {
      binned_[feature.key].Add(feature.value);
    } else {
      moments_[feature.key].Add(feature.value, center_);
    }
  }
}

void FeatureScaler::ObserveLabel(double label) {
  moments_[kLabelMomentsKey].Add(label, /*center=*/true);
}

void FeatureScaler::ObserveWeight(bool is_positive, double weight) {
  moments_[kClassMomentsKeys[is_positive]].Add(weight);
}

void FeatureScaler::Finish() {
  for (const auto& [key, bins] : std::exchange(binned_, {})) {
    moments_[key] = bins.ComputeWithoutOutliers();
  }
}

void FeatureScaler::Clear() {
  moments_.clear();
  binned_.clear();
}

std::string FeatureScaler::Encode() const {
  std::vector<EncodedMoments> records;
  records.reserve(moments_.size());
  for (const auto& [key, moments] : moments_) {
    records.push_back({key, moments.count, moments.mean, moments.squares});
  }
  for (const auto& [key, bins] : binned_) {
    for (const Moments& bin : bins.ListBins()) {
      records.push_back({key, bin.count, bin.mean, bin.squares});
    }
  }
  if (records.empty()) return "";
  std::ranges::stable_sort(records, {}, &EncodedMoments::key);
  return {reinterpret_cast<const char*>(records.data()),
          records.size() * sizeof(EncodedMoments)};
}

absl::Status FeatureScaler::Merge(absl::string_view encoded) {
  EncodedMoments other = {};
  while (encoded.size() >= sizeof(other)) {
    std::memcpy(&other, encoded.data(), sizeof(other));
    if (other.count < 1 || other.squares < 0 ||
        !std::isfinite(other.count + other.mean + other.squares)) {
      break;
    }
    const Moments part = {other.count, other.mean, other.squares};
    if (limits_outliers_ && IsFeatureKey(other.key)) {
      binned_[other.key].Merge(part);
    } else {
      moments_[other.key].Merge(part);
    }
    encoded.remove_prefix(sizeof(other));
  }
  return encoded.empty()
             ? absl::OkStatus()
             : absl::DataLossError("the scaling statistics are malformed");
}

ScalingStatistics FeatureScaler::ComputeStatistics() const {
  ScalingStatistics statistics = kept_.value_or(ScalingStatistics());
  statistics.label = label();
  MergeProfiles(columns_, statistics.columns);
  for (const auto& [key, moments] : moments_) {
    if (!IsFeatureKey(key)) continue;
    if (const auto found = Find(key)) statistics.features[key] = *found;
  }
  return statistics;
}

Standardizer FeatureScaler::label() const {
  if (kept_.has_value()) return kept_->label;
  const auto found = moments_.find(kLabelMomentsKey);
  if (found == moments_.end()) return {};
  return Find(kLabelMomentsKey).value_or(Standardizer{found->second.mean, 1});
}

Moments FeatureScaler::MomentsOf(uint64_t key) const {
  const auto found = moments_.find(key);
  return found == moments_.end() ? Moments() : found->second;
}

double FeatureScaler::count(uint64_t key) const { return MomentsOf(key).count; }

Moments FeatureScaler::label_moments() const {
  return MomentsOf(kLabelMomentsKey);
}

double FeatureScaler::class_weight(bool is_positive) const {
  const Moments weights = MomentsOf(kClassMomentsKeys[is_positive]);
  return weights.count * weights.mean;
}

std::optional<Standardizer> FeatureScaler::Observed(uint64_t key) const {
  constexpr double kValuesMin = 10;
  if (count(key) < kValuesMin) return {};
  const Moments& moments = moments_.at(key);
  return Standardizer{moments.mean, std::sqrt(moments.squares / moments.count)};
}

std::optional<Standardizer> FeatureScaler::ObservedLabel() const {
  return Observed(kLabelMomentsKey);
}

void FeatureScaler::AppendScaled(absl::Span<const Feature> features,
                                 SparseFeatures& out) const {
  size_t at = out.keys.size();
  out.Resize(at + features.size());
  for (const Feature& feature : features) {
    out.keys[at] = feature.key;
    out.values[at] = feature.value;
    out.fields[at++] = feature.field;
  }
  out.offsets.push_back(at);
  ScaleExample(out.offsets.size() - 2, out);
}

std::optional<Standardizer> FeatureScaler::Find(uint64_t key) const {
  if (kept_.has_value()) {
    const auto found = kept_->features.find(key);
    if (found != kept_->features.end()) return found->second;
  }
  const auto found = moments_.find(key);
  if (found == moments_.end() || found->second.squares == 0) return {};
  const auto& [count, mean, squares] = found->second;
  return Standardizer{mean, std::sqrt(squares / count)};
}

void FeatureScaler::ScaleExample(size_t example, SparseFeatures& sparse) const {
  if (scaling_ == Scaling::kNone) return;
  // The loops use local copies of members, which then stay in registers.
  const size_t end = sparse.offsets[example + 1];
  const uint32_t* const fields = sparse.fields.data();
  const size_t numeric = numeric_fields_;
  float* const values = sparse.values.data();
  size_t i = sparse.offsets[example];
  if (scaling_ == Scaling::kStandard) {
    for (; i < end && fields[i] < numeric; ++i) {
      const std::optional<Standardizer> standardizer = Find(sparse.keys[i]);
      values[i] = standardizer.has_value() ? standardizer->Apply(values[i]) : 0;
      // This spares most values the search for their profile.
      if (!limits_outliers_ || std::abs(values[i]) <= kNearTimeDeviations) {
        continue;
      }
      const bool is_time =
          IsTimeColumn(columns_, sparse.keys[i]) ||
          (kept_.has_value() && IsTimeColumn(kept_->columns, sparse.keys[i]));
      constexpr float kLimit = Standardizer::kDeviationsMax;
      values[i] = is_time ? FadeDistantTime(values[i])
                          : std::clamp(values[i], -kLimit, kLimit);
    }
    return;
  }
  const float* const logarithms = logarithms_.data();
  for (; i < end && fields[i] < numeric; ++i) {
    const float x = values[i];
    const float size = std::abs(x);
    const int count = size < kTabulatedCounts ? static_cast<int>(size) : 0;
    values[i] =
        count == size ? std::copysign(logarithms[count], x) : SignedLog(x);
  }
}

}  // namespace paramo
