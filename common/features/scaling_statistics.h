// The statistics by which a model standardizes its numbers, and how the data of
// a run extends them (docs/reference/input.md#scaling).
#pragma once

#include <cstdint>

#include "absl/container/flat_hash_map.h"
#include "common/features/column_profile.h"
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
  // Adds a run's values of a column. The first run in which enough values vary
  // fixes the column's statistics. Until then they are provisional: the mean is
  // that of the first values, and the deviation grows to cover later ones.
  // Adding the same values again changes nothing, as a restarted job requires.
  void Extend(uint64_t key, const OrdinaryValues& values);

  // By key, for Scaling::kStandard. Other numeric features become 0.
  absl::flat_hash_map<uint64_t, Standardizer> features;
  Standardizer label;           // of a regression
  ColumnProfiles columns = {};  // of all runs that recorded them

  // By key, from Extend.
  absl::flat_hash_map<uint64_t, double> reaches = {};  // of OrdinaryValues
  // The means that are provisional, also of columns that have never varied and
  // so are not in `features`.
  absl::flat_hash_map<uint64_t, double> provisional = {};
};

}  // namespace paramo
