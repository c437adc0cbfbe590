#include "client/cli/local/start_watch.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/cli/cluster_health.h"
#include "client/cli/readiness.h"
#include "common/base/log.h"
#include "common/health/outage.h"
#include "common/health/recovery_checks.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {
namespace {

constexpr absl::Duration kStateTimeout = absl::Seconds(5);
// The state follows the servers' first reports within a few heartbeats.
constexpr absl::Duration kStuckAfter = absl::Seconds(3);

// The coordinator of a local cluster recovers from a power loss by itself.
bool NeedsOperator(const health::Outage& outage) {
  return !outage.is_passing() &&
         outage.kind != health::Outage::Kind::kPowerLoss;
}

void LogLosses(const v1::ClusterState& state) {
  const health::Result losses =
      health::CheckLosses({.state = state, .now = {}});
  if (losses) LogWarning("%s; %s", losses->found, losses->advice);
}

}  // namespace

StartWatch::StartWatch(const std::string& coordinator,
                       const tls::CredentialsPtr& tls, uint32_t servers,
                       const Clock& clock)
    : control_({coordinator}, tls), servers_(servers), clock_(clock) {}

absl::Status StartWatch::Check() {
  const auto answer = control_.State(kStateTimeout);
  if (!answer.ok()) return absl::UnavailableError(answer.status().message());
  const v1::ClusterState& state = **answer;
  const auto up = std::ranges::count(state.servers(), v1::SERVER_STATUS_UP,
                                     &v1::Server::status);
  if (std::cmp_less(up, servers_)) {
    return absl::UnavailableError(
        absl::StrCat("only ", up, " of ", servers_, " servers are up"));
  }
  const std::optional<health::Outage> outage = health::ExplainOutage(state);
  const bool is_stuck = outage && NeedsOperator(*outage);
  const absl::Duration now = clock_.Now();
  stuck_since_ =
      is_stuck ? std::min(stuck_since_, now) : absl::InfiniteDuration();
  if (outage) {
    return {now - stuck_since_ >= kStuckAfter
                ? absl::StatusCode::kFailedPrecondition
                : absl::StatusCode::kUnavailable,
            absl::StrCat(outage->Describe(), "; ", outage->advice)};
  }
  absl::Status served = CheckShardsServed(state, FetchServers(control_, state));
  if (served.ok()) LogLosses(state);
  return served;
}

}  // namespace paramo::cli
