#include "common/health/trouble_monitor.h"

#include <algorithm>
#include <utility>

namespace paramo::health {
namespace {

constexpr absl::Duration kSamplePeriod = absl::Seconds(1);

MetricsRegistry::Token ExportActivity(Activity activity, Troubles& troubles,
                                      MetricsRegistry& metrics) {
  const char* name = ActivityName(activity);
  const auto read = [&troubles, name] {
    return static_cast<double>(
        std::ranges::count(troubles.Update(), name, &Trouble::activity));
  };
  if (AffectsClients(activity)) {
    return metrics.AddGaugeFunction(
        "paramo_requests_failing",
        "1 while requests fail or hang through no fault of the client",
        {{"activity", name}}, read);
  }
  return metrics.AddGaugeFunction(
      "paramo_work_stalled",
      "1 while background work keeps failing or makes no progress",
      {{"activity", name}}, read);
}

}  // namespace

TroubleMonitor::TroubleMonitor(Troubles& troubles, MetricsRegistry& metrics,
                               std::function<void()> sample) {
  for (size_t i = 0; i < kActivityCount; ++i) {
    gauges_.push_back(
        ExportActivity(static_cast<Activity>(i), troubles, metrics));
  }
  const auto step = [&troubles, sample = std::move(sample)] {
    sample();
    troubles.Update();
    return kSamplePeriod;
  };
  thread_.Start("health", step, kSamplePeriod);
}

}  // namespace paramo::health
