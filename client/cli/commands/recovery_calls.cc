#include "client/cli/commands/recovery_calls.h"

#include "absl/strings/str_cat.h"
#include "client/cli/describe.h"
#include "common/base/status.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo::cli {

std::map<uint32_t, v1::StatsReply> FetchStats(const v1::ClusterState& state,
                                              absl::Duration timeout,
                                              const tls::CredentialsPtr& tls) {
  std::map<uint32_t, v1::StatsReply> stats;
  for (const v1::Server& server : state.servers()) {
    if (server.status() != v1::SERVER_STATUS_UP) continue;
    client::Control control({server.address()}, tls);
    // A server serves the state only once it has loaded its replicas.
    if (!control.State(timeout).ok()) continue;
    const auto reply =
        control.Stats(server.address(), timeout, /*all_replicas=*/true);
    if (reply.ok()) stats[server.id()] = **reply;
  }
  return stats;
}

absl::Status Promote(client::Control& control,
                     const RecoveryPlan::Promotion& promotion,
                     absl::Duration timeout) {
  const absl::Status status =
      control
          .UnsafePromote(promotion.shard, promotion.server, promotion.copy,
                         timeout)
          .status();
  if (absl::IsUnavailable(status) || absl::IsFailedPrecondition(status)) {
    // The promotion may be stored but not yet served, or the shard may have
    // returned by itself.
    PARAMO_ASSIGN_OR_RETURN(const auto state, control.State(timeout));
    const v1::Shard& shard = state->shards(static_cast<int>(promotion.shard));
    if (!IsOffline(*state, shard) && shard.conflicting().empty()) {
      return absl::OkStatus();
    }
  }
  return Annotate(status, absl::StrCat("recovering shard ", promotion.shard));
}

}  // namespace paramo::cli
