// A timestamp grows with every day, but a model's statistics are those of its
// first run. A trend of that run's hours must not be extended to later days.
#pragma once

#include "common/features/feature_scaler.h"

namespace paramo {

// Evenly spread values lie within 1.73 deviations of their mean.
inline constexpr float kTimeDeviationsMax = 2;

// Whether a column has dates, or times since 1970 in seconds or a finer unit,
// of at most a few years. A large counter matches too, and grows likewise.
inline bool IsTimeColumn(const Standardizer& statistics) {
  return statistics.mean > 1e9 && statistics.deviation < statistics.mean / 50;
}

}  // namespace paramo
