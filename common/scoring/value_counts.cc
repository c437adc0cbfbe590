#include "common/scoring/value_counts.h"

#include <span>

#include "common/text/feature_key.h"

namespace paramo::scoring {
namespace {

// A model from before release 0.9.0 has at most a mean and a deviation.
ValueRange EstimateRange(const ScalingStatistics& statistics, uint64_t key) {
  const auto found = statistics.features.find(key);
  if (found == statistics.features.end()) return {};
  const auto [mean, deviation] = found->second;
  const double margin = Standardizer::kFarDeviations * deviation;
  return {mean - margin, mean + margin};
}

}  // namespace

ValueCounter::ValueCounter(const ModelSchema& schema) {
  const ExampleFormat& format = schema.format;
  const std::vector<uint64_t> keys = ProfileKeys(format);
  const auto profiles = ProfilesByField(schema.statistics.columns, format);
  for (size_t field = 0; field < keys.size(); ++field) {
    missing_keys_.push_back(CategoryKey(keys[field], "", format.key_version));
    if (field >= format.numeric_fields()) continue;
    const ValueRange range = profiles[field].PlausibleRange();
    ranges_.push_back(range.empty() && format.csv()
                          ? EstimateRange(schema.statistics, keys[field])
                          : range);
  }
}

std::vector<ValueCounts> ValueCounter::Count(
    const RequestExamples& examples) const {
  std::vector<ValueCounts> counts(missing_keys_.size());
  for (size_t field = 0; field < counts.size(); ++field) {
    counts[field].missing = examples.is_shared[field] ? 1 : examples.own.size();
  }
  CountExample(examples.shared, counts);
  for (const ExampleFeatures& features : examples.own) {
    CountExample(features, counts);
  }
  for (ValueCounts& column : counts) column.values += column.missing;
  return counts;
}

// Subtracts each cell that has a value from `missing`.
void ValueCounter::CountExample(std::span<const Feature> features,
                                std::vector<ValueCounts>& counts) const {
  uint32_t last_field = UINT32_MAX;
  for (const auto& [key, value, field] : features) {
    const bool is_numeric = field < ranges_.size();
    if (!is_numeric && key == missing_keys_[field]) continue;
    ValueCounts& column = counts[field];
    ++column.values;
    column.missing -= field != last_field;
    column.far += is_numeric && ranges_[field].Excludes(value);
    last_field = field;
  }
}

}  // namespace paramo::scoring
