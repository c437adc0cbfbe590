// Keeps a process's troubles up to date, and exports them as metrics.
#pragma once

#include <functional>
#include <thread>
#include <vector>

#include "common/base/mutex.h"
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
  ~TroubleMonitor();

 private:
  void Run();

  Troubles& troubles_;
  const std::function<void()> sample_;
  std::vector<MetricsRegistry::Token> gauges_;

  Mutex mu_;
  CondVar wake_;
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;

  std::thread thread_;
};

}  // namespace paramo::health
