#include "common/health/observation.h"

#include <cmath>

#include "absl/strings/str_cat.h"
#include "paramo/v1/admin.pb.h"

namespace paramo::health {

Process ProcessFromStats(Process::Role role, const std::string& address,
                         const v1::StatsReply& stats) {
  Process process = {role, address};
  for (const v1::Metric& metric : stats.metrics()) {
    if (metric.name().ends_with("_bucket")) continue;  // many, and never read
    process.metrics[metric.name() + metric.labels()] = metric.value();
  }
  return process;
}

double MetricOf(const Process& process, const std::string& name) {
  const auto found = process.metrics.find(name);
  return found == process.metrics.end() ? NAN : found->second;
}

bool IsServingCoordinator(const Process& process) {
  return MetricOf(process, "paramo_coordinator_state_version") > 0;
}

std::string ExpiryMetric(const std::string& file) {
  return absl::StrCat("paramo_tls_certificate_expiry_timestamp_seconds{file=\"",
                      file, "\"}");
}

}  // namespace paramo::health
