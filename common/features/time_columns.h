// A timestamp grows with every day, but a model's statistics are those of its
// first run. A trend of that run's hours must not be extended to later days.
#pragma once

#include <algorithm>
#include <cmath>

#include "common/features/feature_scaler.h"

namespace paramo {

// Takes a standardized time. Evenly spread times lie within 1.73 deviations.
// Those beyond 2 fade to 0 at 4, because a large constant would act as a second
// and noisy bias. The fade is gradual, so that daily training can follow it.
inline float FadeDistantTime(float time) {
  const float distance = std::abs(time);
  return std::copysign(std::clamp(4 - distance, 0.0F, distance), time);
}

// Whether a column has dates, or times since 1970 in seconds or a finer unit,
// of at most a few years. A large counter matches too, and grows likewise.
inline bool IsTimeColumn(const Standardizer& statistics) {
  return statistics.mean > 1e9 && statistics.deviation < statistics.mean / 50;
}

}  // namespace paramo
