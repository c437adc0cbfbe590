#include "client/federated/update.h"

#include <algorithm>
#include <cmath>

#include "common/federated/excess.h"
#include "common/federated/masking.h"
#include "paramo/v1/federated.pb.h"

namespace paramo::federated {

std::vector<float> RestrictUpdate(const Settings& settings,
                                  const ModelParts& parts,
                                  std::span<const float> update) {
  std::vector<float> values(update.begin(), update.end());
  values.resize(parts.update_size);
  ForEachIn(parts.constants, values, [](float& value) { value = 0; });
  if (!settings.privacy) return values;
  const auto squares = [&](const std::vector<ModelParts::Range>& ranges) {
    double sum = 0;
    ForEachIn(ranges, values, [&](double value) { sum += value * value; });
    return sum;
  };
  // The statistics get what the parameters leave, and at least half the norm.
  const double total = settings.privacy->clip * settings.privacy->clip;
  const auto clip = [&](const std::vector<ModelParts::Range>& ranges,
                        double room) {
    const double used = squares(ranges);
    if (used <= room) return;
    const double factor = std::sqrt(room / used);
    ForEachIn(ranges, values, [&](float& value) { value *= factor; });
  };
  clip(parts.statistics,
       std::max(total / 4, total - squares(parts.parameters)));
  clip(parts.parameters, std::max(0.0, total - squares(parts.statistics)));
  return values;
}

size_t EncodeUpdate(const Settings& settings, const ModelParts& parts,
                    double weight, const v1::RoundTask& task,
                    std::span<const float> update,
                    std::vector<uint32_t>& words) {
  const size_t size = update.size();
  words.assign(task.low_bits() == 0 ? size : 2 * size, 0);
  double factor =
      weight *
      FixedPointScale(*settings.secure, std::max(weight, task.total_weight()));
  if (settings.privacy) {
    double squares = 0;
    for (const double value : update) squares += value * value;
    const double clip = settings.privacy->clip;
    factor *= clip / std::max(clip, std::sqrt(squares));
    // Rounding towards zero keeps the norm within the bound.
    for (size_t i = 0; i < size; ++i) {
      words[i] = static_cast<int32_t>(update[i] * factor);
    }
    return 0;
  }
  const double range = settings.secure->range;
  const double low_scale = std::exp2(std::min(task.low_bits(), 29U));
  // Sets the low word, and returns the integer that it corrects.
  const auto round = [&](size_t i, double value) {
    const double high = std::nearbyint(value * factor);
    if (task.low_bits() != 0) {
      words[size + i] = static_cast<int32_t>(
          std::nearbyint((value * factor - high) * low_scale));
    }
    return high;
  };
  size_t cut = 0;
  for (size_t i = 0; i < size; ++i) {
    const double value = std::clamp<double>(update[i], -range, range);
    cut += value != update[i];
    words[i] = static_cast<int32_t>(round(i, value));
  }
  if (!task.excess()) return cut;
  const ExcessDigits digits(task.cohort());
  for (const auto& [begin, end] : parts.statistics) {
    for (size_t i = begin; i < end; ++i) {
      const double excess =
          round(i, update[i]) - static_cast<int32_t>(words[i]);
      words.resize(words.size() + ExcessDigits::kWords);
      const bool fits =
          digits.Split(excess, std::span(words).last<ExcessDigits::kWords>());
      cut -= fits && std::abs(update[i]) > range;
    }
  }
  return cut;
}

}  // namespace paramo::federated
