#include "common/health/date_check.h"

#include <cmath>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "common/base/log.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::health {
namespace {

std::string NameOutlier(const v1::ClusterState& state,
                        const v1::DateDisagreement::Outlier& outlier) {
  if (outlier.server() == 0) {
    return "coordinator " + Printable(outlier.coordinator());
  }
  for (const v1::Server& server : state.servers()) {
    if (server.id() == outlier.server()) return NameServer(server);
  }
  return absl::StrCat("server ", outlier.server());
}

std::string FormatDateOffset(int64_t offset_seconds) {
  const double seconds = std::abs(static_cast<double>(offset_seconds));
  const double hours = seconds / 3600;
  const char* side = offset_seconds > 0 ? "ahead" : "behind";
  if (hours > 48) return absl::StrFormat("%.0f days %s", hours / 24, side);
  if (hours > 0.5) return absl::StrFormat("%.1f hours %s", hours, side);
  return absl::StrFormat("%.0f s %s", seconds, side);
}

}  // namespace

std::string DescribeDates(const v1::ClusterState& state) {
  Names outliers;
  for (const auto& outlier : state.dates().outliers()) {
    outliers.push_back(
        absl::StrCat(NameOutlier(state, outlier), " is ",
                     FormatDateOffset(outlier.offset_seconds())));
  }
  if (!state.dates().lacks_majority()) {
    return "wrong clocks: " + JoinNames(outliers);
  }
  return "rows do not expire, because no date has a majority: " +
         (outliers.empty() ? "only one host reports its date"
                           : "compared with the leading coordinator's clock, " +
                                 JoinNames(outliers));
}

Result CheckDates(const Observation& seen) {
  if (!seen.state.has_dates()) {
    // Without the coordinator's metrics, nothing is known of the dates.
    if (!ReportsMetric(seen, "paramo_coordinator_clocks_wrong")) {
      return std::nullopt;
    }
    return Good("no clock disagrees");
  }
  return Finding{
      .what = "",
      .verdict = Verdict::kCare,
      .found = DescribeDates(seen.state),
      .advice = seen.state.dates().outliers().empty()
                    ? "start, upgrade or drain the servers on the other hosts"
                    : "correct the wrong clock, and run chrony on every host; "
                      "after you set a clock back, restart the servers and "
                      "coordinators of that host"};
}

}  // namespace paramo::health
