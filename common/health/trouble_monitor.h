// Keeps a process's troubles up to date, and exports them as metrics.
#pragma once

#include <functional>
#include <vector>

#include "common/base/periodic_thread.h"
#include "common/health/troubles.h"
#include "common/metrics/metrics.h"

namespace paramo::health {

// Threads: one internal thread, "health", which the destructor joins.
class TroubleMonitor {
 public:
  // Calls `sample` every second, to note work that makes no progress. The
  // references outlive the monitor.
  TroubleMonitor(Troubles& troubles, MetricsRegistry& metrics,
                 std::function<void()> sample);

 private:
  std::vector<MetricsRegistry::Token> gauges_;
  PeriodicThread thread_;
};

}  // namespace paramo::health
