// A timestamp grows with every day, but a model's statistics are those of its
// first run. A trend of that run's hours must not be extended to later days.
#pragma once

#include <algorithm>
#include <cmath>
#include <cstdint>

#include "common/features/column_profile.h"

namespace paramo {

// Evenly spread times lie within 1.73 deviations of their mean.
inline constexpr float kNearTimeDeviations = 2;

// Takes a standardized time. A distant one fades to 0, because a large constant
// would act as a second and noisy bias. The fade is gradual, so that daily
// training can follow it.
inline float FadeDistantTime(float time) {
  const float distance = std::abs(time);
  const float faded = 2 * kNearTimeDeviations - distance;
  return std::copysign(std::clamp(faded, 0.0F, distance), time);
}

// Whether training has read dates in the numeric column with this key.
inline bool IsTimeColumn(const ColumnProfiles& profiles, uint64_t key) {
  const auto found = profiles.find(key);
  return found != profiles.end() && found->second.has(ColumnProfile::kTime);
}

}  // namespace paramo
