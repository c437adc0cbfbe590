#include "worker/data/split/row_overlap.h"

#include <algorithm>
#include <cmath>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/data/phase_progress.h"
#include "worker/data/split/training_summary.h"

namespace paramo {
namespace {

constexpr double kDeviations = 4;
constexpr uint64_t kComparedRowsMax = uint64_t{1} << 20;
constexpr uint64_t kHashesPerRead = 8192;

template <typename Visit>
absl::Status ScanHashes(const SpillBuffer& hashes, uint64_t row, uint64_t end,
                        Visit visit) {
  PhaseProgress progress("comparing the test data");
  const uint64_t first = row;
  for (std::vector<uint64_t> part; row < end; row += part.size()) {
    part.resize(std::min(kHashesPerRead, end - row));
    PARAMO_RETURN_IF_ERROR(hashes.Read(
        row * sizeof(uint64_t), part.size() * sizeof(uint64_t), part.data()));
    std::ranges::for_each(part, visit);
    const uint64_t done = row + part.size() - first;
    PARAMO_RETURN_IF_ERROR(progress.Advance(done, 1.0 * done / (end - first)));
  }
  progress.Finish();
  return absl::OkStatus();
}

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

absl::StatusOr<RowOverlap> CompareTestRows(const SpillBuffer& hashes,
                                           uint64_t training_rows) {
  const uint64_t end = hashes.size() / sizeof(uint64_t);
  const uint64_t stride = (end - training_rows) / kComparedRowsMax + 1;
  RowOverlap overlap;
  absl::flat_hash_map<uint64_t, int> copies;
  PARAMO_RETURN_IF_ERROR(
      ScanHashes(hashes, training_rows, end, [&](uint64_t hash) {
        if (hash % stride != 0 || copies[hash] == 2) return;
        ++copies[hash];
        ++overlap.compared;
      }));
  PARAMO_RETURN_IF_ERROR(
      ScanHashes(hashes, 0, training_rows, [&](uint64_t hash) {
        const auto at = copies.find(hash);
        if (at != copies.end()) overlap.found += std::exchange(at->second, 0);
      }));
  return overlap;
}

void WarnOfOverlap(const RowOverlap& overlap, const char* source) {
  LogWarning(
      "%.0f of %.0f compared test rows are also in %s, which inflates the "
      "held-out figures",
      overlap.found, overlap.compared, source);
}

}  // namespace paramo
