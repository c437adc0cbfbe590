#include "common/features/scaling_statistics.h"

#include <algorithm>
#include <cmath>

namespace paramo {
namespace {

// The deviation of so many normal values has a standard error of 13 %.
constexpr double kVariedValuesMin = 30;

}  // namespace

void ScalingStatistics::Extend(uint64_t key, const OrdinaryValues& values) {
  const auto stored = features.find(key);
  if (stored != features.end() && !provisional.contains(key)) return;
  const double earlier =
      stored != features.end() ? stored->second.deviation : 0;
  const double deviation = values.moments.deviation();
  // A column that varies much more between runs than within one must not get
  // the deviation of one run.
  if (values.varied >= kVariedValuesMin && deviation > earlier / 2) {
    provisional.erase(key);
    features[key] = {values.moments.mean, deviation};
    reaches[key] = values.reach;
    return;
  }
  // While a constant column had this mean, the model saw 0. The mean must stay,
  // or the weight that later runs learn would also shift those days' scores.
  const double mean =
      provisional.try_emplace(key, values.moments.mean).first->second;
  const double shift = std::abs(values.moments.mean - mean);
  // Within a run, the weight of a constant column competes with the bias and
  // the frequent keys. At two deviations, it gets more of that run's effect.
  const double distance = std::sqrt(shift * shift / 4 + deviation * deviation);
  if (distance == 0) return;
  features[key] = {mean, std::max(earlier, distance)};
  reaches[key] = std::max(reaches[key], shift + values.reach);
}

}  // namespace paramo
