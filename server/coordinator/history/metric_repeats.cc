#include "server/coordinator/history/metric_repeats.h"

#include <algorithm>
#include <bit>
#include <string>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/hash/hash128.h"
#include "paramo/v1/history.pb.h"

namespace paramo {
namespace {

// A heartbeat has up to kRunMetricsMax values, and a peer's may come between
// that heartbeat and its repetition.
constexpr size_t kRecentMetricsMax = 2 * kRunMetricsMax;

uint64_t HashMetric(const v1::RunMetric& metric) {
  const std::string text =
      absl::StrCat(metric.step(), " ", metric.repetition(), " ",
                   std::bit_cast<uint64_t>(metric.epoch()), " ",
                   std::bit_cast<uint64_t>(metric.value()), " ", metric.name());
  return HashBytes64(text.data(), text.size());
}

}  // namespace

bool MetricRepeats::Admit(const v1::RunMetric& metric, const v1::Run& run) {
  const uint64_t hash = HashMetric(metric);
  if (std::ranges::contains(recent_, hash)) return false;
  for (const v1::RunMetric& known : run.metrics()) {
    if (known.name() == metric.name() && known.step() == metric.step() &&
        HashMetric(known) == hash) {
      return false;
    }
  }
  if (recent_.size() == kRecentMetricsMax) recent_.erase(recent_.begin());
  recent_.push_back(hash);
  return true;
}

}  // namespace paramo
