// The metrics that show each prefix's use beside its quota.
#pragma once

#include "common/health/gauge_family.h"
#include "common/metrics/metrics.h"

namespace paramo {
namespace v1 {
class Overview;
}

// Threads: one at a time.
class QuotaGauges {
 public:
  explicit QuotaGauges(MetricsRegistry& metrics);

  // Replaces all series with those of `sample`. An absent limit has none.
  void Set(const v1::Overview& sample);

 private:
  health::GaugeFamily stored_;
  health::GaugeFamily stored_limit_;
  health::GaugeFamily traffic_;
  health::GaugeFamily traffic_limit_;
  health::GaugeFamily wait_;
};

}  // namespace paramo
