#include "worker/data/feature_scaler.h"

#include <cmath>

namespace paramo {

// Welford's update stays accurate for large values such as timestamps.
void FeatureScaler::Observe(absl::Span<const Feature> features) {
  if (scaling_ != Scaling::kStandard) return;
  for (const Feature& feature : features) {
    if (feature.field >= numeric_fields_) continue;
    Moments& moments = moments_[feature.key];
    const double difference = feature.value - moments.mean;
    ++moments.count;
    if (center_) moments.mean += difference / moments.count;
    moments.squares += difference * (feature.value - moments.mean);
  }
}

void FeatureScaler::AppendScaled(absl::Span<const Feature> features,
                                 SparseFeatures& out) const {
  for (const Feature& feature : features) {
    out.keys.push_back(feature.key);
    out.values.push_back(Scale(feature));
    out.fields.push_back(feature.field);
  }
  out.offsets.push_back(out.keys.size());
}

float FeatureScaler::Scale(const Feature& feature) const {
  const float x = feature.value;
  if (scaling_ == Scaling::kNone || feature.field >= numeric_fields_) return x;
  if (scaling_ == Scaling::kLog)
    return std::copysign(std::log1p(std::abs(x)), x);
  const auto found = moments_.find(feature.key);
  if (found == moments_.end() || found->second.squares == 0) return 0;
  const auto& [count, mean, squares] = found->second;
  return static_cast<float>((x - mean) / std::sqrt(squares / count));
}

}  // namespace paramo
