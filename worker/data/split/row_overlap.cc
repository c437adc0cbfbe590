#include "worker/data/split/row_overlap.h"

#include <algorithm>
#include <cmath>
#include <vector>

#include "worker/data/split/training_summary.h"

namespace paramo {
namespace {

constexpr double kDeviations = 4;

// The chance is the share of rows that occur more than once. Like the counts of
// a RowOverlap, it takes no row more than twice.
// Source: Good 1953.
double EstimateFromSample(const std::vector<uint64_t>& sample,
                          const ExampleFormat& format) {
  if (sample.empty()) return 1;
  double pairs = 0;
  for (size_t i = 1; i < sample.size(); ++i) {
    pairs += sample[i] == sample[i - 1];
  }
  if (pairs == 0 && !format.split_id.empty()) return 0;
  return 2 * (pairs + kDeviations * std::sqrt(pairs + 1)) / sample.size();
}

// A day of a timetable has no equal rows, although it shares most of its rows
// with any other day. Only the data of earlier runs shows that.
double EstimateFromSummary(const ExampleFormat& format) {
  if (format.earlier == nullptr) return 0;
  const std::vector<uint64_t>& sample = format.earlier->summary.sample;
  return sample.empty() ? 0 : EstimateFromSample(sample, format);
}

}  // namespace

bool RowOverlap::Exceeds(double expected) const {
  const double mean = expected * compared;
  return found > mean + kDeviations * std::sqrt(mean);
}

RowOverlap CompareSamples(const DistinctHashes& rows,
                          const DistinctHashes& other) {
  RowOverlap overlap;
  for (const uint64_t hash : rows.smallest) {
    if (other.full() && hash > other.smallest.back()) break;
    ++overlap.compared;
    overlap.found += std::ranges::binary_search(other.smallest, hash);
  }
  return overlap;
}

double EstimateChance(const DistinctHashes& rows, const ExampleFormat& format) {
  return std::max(EstimateFromSample(rows.smallest, format),
                  EstimateFromSummary(format));
}

// The summary keeps one copy of a row that several runs had, so it can
// understate the chance.
double EstimateEarlierChance(const DistinctHashes& rows,
                             const ExampleFormat& format) {
  const DistinctHashes earlier = {format.earlier->summary.sample};
  const double times_larger =
      std::max(1.0, earlier.Estimate() / (rows.Estimate() + 1));
  return std::max(EstimateFromSample(rows.smallest, format) * times_larger,
                  EstimateFromSummary(format));
}

}  // namespace paramo
