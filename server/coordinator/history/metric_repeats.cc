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
// Workers of release 0.9.0 send no step, so only the time tells their repeats.
constexpr double kSameMetricSeconds = 10;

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
  if (std::ranges::count(recent_, hash) > 0) return false;
  const v1::RunMetric* last = nullptr;
  for (const v1::RunMetric& known : run.metrics()) {
    if (known.name() != metric.name()) continue;
    if (known.step() == metric.step() && HashMetric(known) == hash) {
      return false;
    }
    last = &known;
  }
  if (!metric.has_worker_step() && last != nullptr &&
      last->epoch() == metric.epoch() && last->value() == metric.value() &&
      metric.time() - last->time() < kSameMetricSeconds) {
    return false;
  }
  if (recent_.size() == kRecentMetricsMax) recent_.erase(recent_.begin());
  recent_.push_back(hash);
  return true;
}

}  // namespace paramo
