#include "server/service/control/cluster_release.h"

#include <grpcpp/grpcpp.h>

#include "common/base/release.h"
#include "common/base/status.h"
#include "common/routing/server_releases.h"
#include "common/transport/client/state_reader.h"
#include "common/transport/grpc_time.h"
#include "paramo/v1/admin.grpc.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo {
namespace {

// Returns an empty state if the coordinator publishes none, as while it waits
// for its servers to report a lost store.
v1::ClusterState FetchState(ClientExecutor& executor,
                            const std::shared_ptr<grpc::Channel>& channel,
                            absl::Duration timeout) {
  grpc::ClientContext context;
  context.set_deadline(GrpcDeadline(timeout));
  v1::WatchRequest request;
  request.set_once(true);
  StateReader reader(executor, channel, context, request);
  v1::ClusterState state;
  if (reader.Read(state)) context.TryCancel();
  reader.Finish().IgnoreError();
  return state;
}

}  // namespace

absl::Status CheckClusterRelease(ClientExecutor& executor,
                                 const std::shared_ptr<grpc::Channel>& channel,
                                 uint32_t server_id, absl::Duration timeout) {
  grpc::ClientContext context;
  context.set_deadline(GrpcDeadline(timeout));
  v1::StatsReply stats;
  const grpc::Status asked =
      v1::Admin::NewStub(channel)->Stats(&context, v1::StatsRequest(), &stats);
  absl::Status status(static_cast<absl::StatusCode>(asked.error_code()),
                      asked.error_message());
  if (absl::IsUnavailable(status) || absl::IsDeadlineExceeded(status)) {
    return status;
  }
  // The registration fails in the same way, and has the better explanation.
  if (!status.ok()) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(CheckRelease("the coordinator", stats.build()));
  // Such a coordinator has no live server that is too old for this one.
  if (ParseBuild(stats.build()) != LastRelease()) return absl::OkStatus();
  return CheckServerReleases(FetchState(executor, channel, timeout), server_id);
}

}  // namespace paramo
