#include "server/store/runs/merge_policy.h"

#include <algorithm>
#include <numeric>

namespace paramo {
namespace {

constexpr double kMergeAllRatio = 1.5;
constexpr double kCrowdedMergeAllRatio = 1.2;
constexpr size_t kFanIn = 6;
// Very uneven flushes leave this many runs with no similar neighbours.
constexpr size_t kRunsMany = 20;
constexpr size_t kResidentFanIn = 16;
constexpr uint64_t kResidentMergeBytesMax = uint64_t{64} << 20;
// Smaller runs count as this size, because rewriting them costs the same.
constexpr uint64_t kRunBytesMin = uint64_t{16} << 10;

uint64_t Sum(absl::Span<const uint64_t> bytes) {
  return std::accumulate(bytes.begin(), bytes.end(), uint64_t{0});
}

MergeRange CheapestNeighbours(absl::Span<const uint64_t> run_bytes) {
  size_t best = 0;
  for (size_t begin = 1; begin + kFanIn <= run_bytes.size(); ++begin) {
    if (Sum(run_bytes.subspan(begin, kFanIn)) <
        Sum(run_bytes.subspan(best, kFanIn))) {
      best = begin;
    }
  }
  return {best, best + kFanIn};
}

}  // namespace

MergeRange ChooseMerge(absl::Span<const uint64_t> run_bytes, TableUse use,
                       bool is_short_of_space) {
  const double ratio =
      is_short_of_space ? kCrowdedMergeAllRatio : kMergeAllRatio;
  const size_t count = run_bytes.size();
  if (!use.resident && count > 1 &&
      static_cast<double>(Sum(run_bytes)) >
          ratio * static_cast<double>(use.live_bytes) + kRunBytesMin) {
    return {0, count};
  }
  const size_t fan_in = use.resident ? kResidentFanIn : kFanIn;
  MergeRange best;
  for (size_t end = count; end >= fan_in; --end) {
    uint64_t sum = 0;
    uint64_t largest = 0;
    for (size_t begin = end; begin-- > 0;) {
      const uint64_t bytes = std::max(run_bytes[begin], kRunBytesMin);
      sum += bytes;
      largest = std::max(largest, bytes);
      if (use.resident && sum > kResidentMergeBytesMax) break;
      const size_t length = end - begin;
      if (length >= fan_in && sum >= 3 * largest &&
          length > best.end - best.begin) {
        best = {begin, end};
      }
    }
  }
  const bool crowded = !use.resident && best.empty() && count >= kRunsMany;
  return crowded ? CheapestNeighbours(run_bytes) : best;
}

double MergeDebt(absl::Span<const uint64_t> run_bytes, TableUse use) {
  if (use.resident) return 0;
  // Disk space is no reason to slow down a small table.
  constexpr double kSlackBytes = 4 << 20;
  const double ratio = static_cast<double>(Sum(run_bytes)) /
                       (static_cast<double>(use.live_bytes) + kSlackBytes);
  const double by_space = (ratio - 2) / 0.5;
  const double by_count = (static_cast<double>(run_bytes.size()) - 20) / 20;
  return std::clamp(std::max(by_space, by_count), 0.0, 1.0);
}

}  // namespace paramo
