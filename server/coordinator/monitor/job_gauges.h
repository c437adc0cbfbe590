// The metrics of the jobs that are training, or have just finished.
#pragma once

#include <vector>

#include "common/health/gauge_family.h"
#include "common/metrics/metrics.h"
#include "server/coordinator/history/run_log.h"

namespace paramo {
namespace v1 {
class Overview;
}

// Only the newest kJobGaugesMax jobs have series, and those with live workers
// come first. Their label is `training_job`, because Prometheus sets `job`.
// Threads: one at a time.
class JobGauges {
 public:
  explicit JobGauges(MetricsRegistry& metrics);

  // Replaces all series. A figure that a job has not reported gets no series.
  // `now` is in Unix seconds.
  void Set(const v1::Overview& sample, const std::vector<RunPtr>& runs,
           double now);

 private:
  health::GaugeFamily workers_;
  health::GaugeFamily loss_;
  health::GaugeFamily steps_;
  health::GaugeFamily examples_;
  health::GaugeFamily step_seconds_;
  health::GaugeFamily held_out_;
};

}  // namespace paramo
