// Reducers turn a round's updates into one. Each has its own file.
#pragma once

#include <cstddef>
#include <functional>
#include <span>
#include <vector>

#include "absl/status/statusor.h"
#include "common/federated/settings.h"

namespace paramo::federated {

// The coordinates [offset, offset + width) of every update.
struct Slab {
  size_t offset;
  size_t width;
  size_t stride;
  const float* values;

  std::span<const float> update(size_t index) const {
    return {values + index * stride, width};
  }
};

// A matrix [count, size] that need not fit in memory. One call of `scan` visits
// all of it, slab by slab, and fails if the storage does.
struct Updates {
  size_t count;
  size_t size;
  std::function<absl::Status(const std::function<void(const Slab&)>&)> scan;
};

using Reduced = absl::StatusOr<std::vector<double>>;  // [size]

// factors is [count]. Cost: one scan.
Reduced WeightedSum(const Updates& updates, std::span<const double> factors);

// The sum of (update - centre), each term shortened to a Euclidean norm of at
// most `radius`. Cost: two scans.
Reduced ClippedSum(const Updates& updates, std::span<const double> centre,
                   double radius);

// These need at least ReducerSettings::UpdatesMin() updates. Only the mean uses
// weights, because a faulty site would declare the largest one.
Reduced Mean(const Updates& updates, std::vector<double> weights);
Reduced Median(const Updates& updates);
Reduced TrimmedMean(const Updates& updates, size_t byzantine);
Reduced MultiKrum(const Updates& updates, const ReducerSettings& settings);
Reduced CentredClipping(const Updates& updates, const ReducerSettings& settings,
                        std::span<const float> previous);

// Four partial sums keep the additions independent.
template <typename T>
double SquaredDistance(std::span<const float> a, std::span<const T> b) {
  double sums[4] = {};
  const auto add = [&](size_t i, size_t lane) {
    const double difference = double{a[i]} - b[i];
    sums[lane] += difference * difference;
  };
  size_t i = 0;
  for (; i + 4 <= a.size(); i += 4) {
    for (size_t lane = 0; lane < 4; ++lane) add(i + lane, lane);
  }
  for (; i < a.size(); ++i) add(i, 0);
  return sums[0] + sums[1] + sums[2] + sums[3];
}

}  // namespace paramo::federated
