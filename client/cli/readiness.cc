#include "client/cli/readiness.h"

#include <cstdio>
#include <optional>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "client/cli/cluster_health.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/clock/deadline.h"
#include "common/health/outage.h"
#include "common/health/recovery_checks.h"
#include "common/health/shard_service.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {
namespace {

constexpr absl::Duration kServedPollPeriod = absl::Milliseconds(100);

void WarnOfWhatRemains(client::Control& control,
                       const v1::ClusterState& state) {
  const std::optional<health::Outage> outage = health::ExplainOutage(state);
  if (outage && !outage->is_passing()) {
    absl::FPrintF(stderr, "paramo: warning: %s; %s\n", outage->Describe(),
                  outage->advice);
  }
  const health::Observation seen = {
      .state = state, .now = {}, .processes = FetchWitnesses(control, state)};
  for (const health::Result& finding :
       {health::CheckOtherClusters(seen), health::CheckConflicts(seen)}) {
    if (!finding || finding->verdict == health::Verdict::kGood) continue;
    absl::FPrintF(stderr, "paramo: warning: %s; %s\n", finding->found,
                  finding->advice);
  }
}

}  // namespace

absl::Status CheckShardsServed(const v1::ClusterState& state,
                               const std::vector<health::Process>& processes) {
  const std::vector<ShardId> shards = health::ListUnconfirmed(state, processes);
  if (shards.empty()) return absl::OkStatus();
  std::optional<health::Outage> outage = health::ExplainOutage(state, shards);
  if (!outage) {
    outage = health::ExplainDelay(state);
    outage->shard = shards.front();
  }
  return absl::UnavailableError(absl::StrCat(
      state.shard_count() - shards.size(), " of ", state.shard_count(),
      " shards are served; ", outage->Describe(), "; ", outage->advice));
}

absl::Status AwaitShardsServed(client::Control& control,
                               absl::Duration timeout) {
  const SteadyClock clock;
  const Deadline deadline(clock, timeout);
  while (true) {
    PARAMO_ASSIGN_OR_RETURN(const auto state, control.State(timeout));
    absl::Status served =
        CheckShardsServed(*state, FetchServers(control, *state));
    if (served.ok()) WarnOfWhatRemains(control, *state);
    if (served.ok() || !deadline.SleepBeforeRetry(kServedPollPeriod)) {
      return served;
    }
  }
}

}  // namespace paramo::cli
