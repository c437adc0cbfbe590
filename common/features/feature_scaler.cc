#include "common/features/feature_scaler.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <span>
#include <utility>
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

// An outlier is kOutlierGap reaches from the middle, and the mean is within one
// reach of the middle.
constexpr double kOutlierReaches = kOutlierGap - 1;
// A provisional scale extends at least this far, and otherwise to its reach.
constexpr double kProvisionalDeviations = 2;

// DeepFM adds a term for each pair of a list's items, and their embeddings all
// move in the same step. Short lists, such as a movie's genres, stay whole.
constexpr size_t kItemSumMax = 8;

float SignedLog(float x) { return std::copysign(std::log1p(std::abs(x)), x); }

}  // namespace

FeatureScaler::FeatureScaler(const ExampleFormat& format)
    : scaling_(format.scaling),
      numeric_fields_(format.numeric_fields()),
      center_(format.csv()),
      limits_outliers_(format.limits_outliers()),
      records_reach_(format.records_reach()),
      limits_lists_(format.limits_lists()),
      logarithms_(scaling_ == Scaling::kLog ? kTabulatedCounts : 0) {
  for (size_t i = 0; i < logarithms_.size(); ++i) logarithms_[i] = SignedLog(i);
}

void FeatureScaler::Observe(std::span<const Feature> features) {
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
    ordinary_[key] = bins.ComputeWithoutOutliers();
    moments_[key] = ordinary_[key].moments;
  }
  if (!is_kept_) {
    const Moments labels = label_moments();
    applied_ = {};
    applied_.label = {labels.mean, labels.squares > 0 ? labels.deviation() : 1};
  }
  ApplyObserved();
}

void FeatureScaler::Keep(ScalingStatistics statistics) {
  applied_ = std::move(statistics);
  is_kept_ = true;
  ApplyObserved();
}

void FeatureScaler::ApplyObserved() {
  for (const auto& [key, moments] : moments_) {
    if (!IsFeatureKey(key)) continue;
    if (records_reach_ && !IsTime(key)) {
      applied_.Extend(key, ordinary_.at(key));
    } else if (moments.squares > 0) {
      applied_.features.insert({key, {moments.mean, moments.deviation()}});
    }
  }
}

void FeatureScaler::Clear() {
  moments_.clear();
  binned_.clear();
  ordinary_.clear();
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
  ScalingStatistics statistics = applied_;
  MergeProfiles(columns_, statistics.columns);
  return statistics;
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

void FeatureScaler::AppendScaled(std::span<const Feature> features,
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

void FeatureScaler::ScaleExample(size_t example, SparseFeatures& sparse) const {
  if (limits_lists_) LimitLists(example, sparse);
  if (scaling_ == Scaling::kNone) return;
  // The loops use local copies of members, which then stay in registers.
  const size_t end = sparse.offsets[example + 1];
  const uint32_t* const fields = sparse.fields.data();
  const size_t numeric = numeric_fields_;
  float* const values = sparse.values.data();
  size_t i = sparse.offsets[example];
  if (scaling_ == Scaling::kStandard) {
    for (; i < end && fields[i] < numeric; ++i) {
      Standardize(sparse.keys[i], values[i]);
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

void FeatureScaler::Standardize(uint64_t& key, float& value) const {
  const auto scale = applied_.features.find(key);
  value = scale != applied_.features.end() ? scale->second.Apply(value) : 0;
  // This spares most values the further searches.
  static_assert(kNearTimeDeviations <= kProvisionalDeviations);
  if (!limits_outliers_ || std::abs(value) <= kNearTimeDeviations) return;
  if (IsTime(key)) {
    value = FadeDistantTime(value);
    return;
  }
  double limit = Standardizer::kDeviationsMax;
  if (const auto it = applied_.reaches.find(key);
      it != applied_.reaches.end()) {
    const double reach = it->second / scale->second.deviation;
    if (std::abs(value) > kOutlierReaches * reach) {
      // As a category, a sentinel leaves the column's weight to the numbers.
      key = value > 0 ? key + 1 : key - 1;
      value = 1;
      return;
    }
    if (applied_.provisional.contains(key)) {
      limit = std::clamp(reach, kProvisionalDeviations, limit);
    }
  }
  value = static_cast<float>(std::clamp<double>(value, -limit, limit));
}

// Only a multi-valued field can have several features.
void FeatureScaler::LimitLists(size_t example, SparseFeatures& sparse) const {
  const size_t end = sparse.offsets[example + 1];
  for (size_t first = sparse.offsets[example]; first < end;) {
    size_t items = 1;
    while (first + items < end &&
           sparse.fields[first + items] == sparse.fields[first]) {
      ++items;
    }
    if (items > kItemSumMax) {
      std::fill_n(&sparse.values[first], items,
                  static_cast<float>(kItemSumMax) / static_cast<float>(items));
    }
    first += items;
  }
}

bool FeatureScaler::IsTime(uint64_t key) const {
  return IsTimeColumn(columns_, key) || IsTimeColumn(applied_.columns, key);
}

}  // namespace paramo
