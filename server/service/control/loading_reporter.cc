#include "server/service/control/loading_reporter.h"

#include <grpcpp/grpcpp.h>

#include <utility>

#include "common/base/random.h"
#include "common/transport/grpc_time.h"
#include "paramo/v1/control.grpc.pb.h"

namespace paramo {
namespace {

constexpr absl::Duration kLoadingReportPeriod = absl::Milliseconds(500);
constexpr absl::Duration kLoadingReportTimeout = absl::Seconds(2);
constexpr absl::Duration kPauseAfterLoading = absl::Hours(24);

}  // namespace

LoadingReporter::LoadingReporter(const StartupProgress& progress,
                                 std::vector<std::string> coordinators,
                                 tls::CredentialsPtr tls)
    : progress_(progress),
      coordinators_(std::move(coordinators)),
      tls_(std::move(tls)),
      process_(MakeRandomId()) {
  if (coordinators_.empty()) return;
  thread_.Start(
      "loading", [this] { return ReportIfAdvanced(); }, kLoadingReportPeriod);
}

absl::Duration LoadingReporter::ReportIfAdvanced() {
  if (progress_.Text().empty()) {
    channel_.reset();
    return kPauseAfterLoading;
  }
  const StartupProgress::Owner owner = progress_.owner();
  const uint64_t steps = progress_.steps();
  if (owner.server_id == 0 || steps == reported_steps_) {
    return kLoadingReportPeriod;
  }
  if (Send(owner).ok()) {
    reported_steps_ = steps;
  } else if (coordinators_.size() > 1) {
    coordinator_ = (coordinator_ + 1) % coordinators_.size();
    channel_.reset();
  }
  return kLoadingReportPeriod;
}

absl::Status LoadingReporter::Send(const StartupProgress::Owner& owner) {
  if (!channel_) channel_.emplace(coordinators_[coordinator_], tls_);
  v1::HeartbeatRequest request;
  request.set_server_id(owner.server_id);
  request.mutable_loading()->set_cluster_id(owner.cluster_id);
  request.mutable_loading()->set_process(process_);
  grpc::ClientContext context;
  context.set_deadline(GrpcDeadline(kLoadingReportTimeout));
  v1::HeartbeatReply reply;
  const grpc::Status sent = v1::Coordinator::NewStub(channel_->Get())
                                ->Heartbeat(&context, request, &reply);
  return channel_->Report(absl::Status(
      static_cast<absl::StatusCode>(sent.error_code()), sent.error_message()));
}

}  // namespace paramo
