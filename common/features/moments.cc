#include "common/features/moments.h"

#include <algorithm>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <iterator>
#include <limits>

namespace paramo {
namespace {

constexpr int kMantissaBits = 23;
constexpr size_t kMomentBins = size_t{1} << (32 - kMantissaBits);

// Outliers are a minority with few magnitudes. Otherwise they are the column's
// values, as are the amounts in a column that is mostly 0.
constexpr double kOutlierShareMax = 0.25;
constexpr size_t kOutlierBinsMax = 4;

// Returns the mean of the bin that holds the median.
double FindMiddle(std::vector<Moments> bins, double count) {
  std::ranges::sort(bins, {}, &Moments::mean);
  double below = 0;
  for (const Moments& bin : bins) {
    below += bin.count;
    if (2 * below >= count) return bin.mean;
  }
  return bins.back().mean;
}

}  // namespace

// Welford's update stays accurate for large values such as timestamps.
void Moments::Add(double x, bool center) {
  const double difference = x - mean;
  ++count;
  if (center) mean += difference / count;
  squares += difference * (x - mean);
}

// Source: Chan, Golub, LeVeque 1979.
void Moments::Merge(const Moments& other) {
  const double difference = other.mean - mean;
  const double share = other.count / (count + other.count);
  mean += difference * share;
  squares += other.squares + count * share * difference * difference;
  count += other.count;
}

void BinnedMoments::Add(float x) { BinOf(x).Add(x); }

void BinnedMoments::Merge(const Moments& bin) {
  constexpr double kMax = std::numeric_limits<float>::max();
  BinOf(static_cast<float>(std::clamp(bin.mean, -kMax, kMax))).Merge(bin);
}

std::vector<Moments> BinnedMoments::ListBins() const {
  std::vector<Moments> used;
  std::ranges::copy_if(bins_, std::back_inserter(used),
                       [](const Moments& bin) { return bin.count > 0; });
  return used;
}

OrdinaryValues BinnedMoments::ComputeWithoutOutliers() const {
  std::vector<Moments> bins = ListBins();
  double count = 0;
  for (const Moments& bin : bins) count += bin.count;
  const double middle = FindMiddle(bins, count);
  const auto distance = [middle](const Moments& bin) {
    return std::abs(bin.mean - middle);
  };
  std::ranges::stable_sort(bins, {}, distance);
  Moments kept;
  double reach = 0;
  double equal = 0;  // the largest count of a bin that has only one value
  for (size_t next = 0; next < bins.size(); ++next) {
    const Moments& bin = bins[next];
    const bool has_gap = reach > 0 && distance(bin) > kOutlierGap * reach;
    if (has_gap && bins.size() - next <= kOutlierBinsMax &&
        count - kept.count <= kOutlierShareMax * count) {
      break;
    }
    kept.Merge(bin);
    reach = std::max(distance(bin), kept.deviation());
    if (bin.squares == 0) equal = std::max(equal, bin.count);
  }
  return {kept, reach, kept.count - equal};
}

Moments& BinnedMoments::BinOf(float x) {
  bins_.resize(kMomentBins);
  // Adding zero turns -0 into 0.
  return bins_[std::bit_cast<uint32_t>(x + 0.0F) >> kMantissaBits];
}

}  // namespace paramo
