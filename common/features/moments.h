// The mean and the deviation of a stream of numbers, also without its outliers.
#pragma once

#include <cmath>
#include <vector>

namespace paramo {

struct Moments {
  // Without `center`, the mean stays 0.
  void Add(double x, bool center = true);
  // Merging into nothing copies exactly.
  void Merge(const Moments& other);

  double deviation() const { return std::sqrt(squares / count); }

  double count = 0;
  double mean = 0;
  double squares = 0;  // sum of squared differences from the mean
};

// The values of a column, without its outliers.
struct OrdinaryValues {
  Moments moments;
  // About how far the farthest values are from the middle. An outlier is over
  // kOutlierGap times as far.
  double reach = 0;
  // Their number without one value that many of them have, such as 0.
  double varied = 0;
};
inline constexpr double kOutlierGap = 10;

// Keeps the moments of each sign and power of two apart. Parts of the data can
// then be merged before anything is called an outlier.
class BinnedMoments {
 public:
  void Add(float x);
  // `bin` is one of another object's ListBins.
  void Merge(const Moments& bin);

  // Returns the bins that have values.
  std::vector<Moments> ListBins() const;

  // Leaves out the values that a wide gap separates from the others, as it does
  // a sentinel such as 2147483647 or -999. A long tail has no such gap.
  // Requires at least one value.
  OrdinaryValues ComputeWithoutOutliers() const;

 private:
  Moments& BinOf(float x);

  std::vector<Moments> bins_;  // by the sign and the exponent of a float
};

}  // namespace paramo
