// The coordinator's record of the cluster, for its metrics and its dashboard.
#pragma once

#include <memory>
#include <string>

#include "common/clock/calendar.h"
#include "common/metrics/metrics.h"
#include "common/transport/client/state_watch.h"
#include "server/coordinator/leader/leadership.h"

namespace paramo {
namespace v1 {
class Overview;
}

// Its thread samples the core once a second, so that readers never wait for
// the coordinator's loop. Threads: any.
class Monitor {
 public:
  struct Options {
    const Leadership& leadership;
    const StateWatch& watch;
    const Calendar& calendar;
    MetricsRegistry& metrics;
  };

  static std::unique_ptr<Monitor> Start(const Options& options);
  virtual ~Monitor() = default;

  virtual v1::Overview ComputeOverview(const std::string& job) const = 0;
};

}  // namespace paramo
