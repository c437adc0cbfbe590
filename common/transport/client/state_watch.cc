#include "common/transport/client/state_watch.h"

#include <string>
#include <utility>

#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo {

void StateWatch::Publish(std::shared_ptr<const v1::ClusterState> state) {
  MutexLock lock(mu_);
  if (stopped_) return;
  if (state_ != nullptr && state->version() <= state_->version()) return;
  broadcast_.Publish(state->version(), encoder_.Add(*state));
  state_ = std::move(state);
}

std::shared_ptr<const v1::ClusterState> StateWatch::state() const {
  MutexLock lock(mu_);
  return state_;
}

void StateWatch::Withdraw(const std::string& why) {
  MutexLock lock(mu_);
  if (stopped_) return;
  state_ = nullptr;
  encoder_.Clear();
  broadcast_.Close(absl::UnavailableError(why));
}

void StateWatch::Stop() {
  MutexLock lock(mu_);
  stopped_ = true;
  broadcast_.Close(absl::UnavailableError("shutting down"));
}

SideService StateWatch::Service() {
  auto watch = [this](std::shared_ptr<SideCall> call,
                      const std::string& request) {
    Watch(std::move(call), request);
  };
  return {"paramo.v1.Cluster", {{"Watch", watch}}};
}

void StateWatch::Watch(std::shared_ptr<SideCall> call,
                       const std::string& bytes) {
  v1::WatchRequest request;
  if (!request.ParseFromString(bytes)) {
    return call->Finish(
        absl::InvalidArgumentError("not a WatchRequest (see control.proto)"));
  }
  const auto state = this->state();
  if (request.cluster_id() != 0 && state != nullptr &&
      request.cluster_id() != state->cluster_id()) {
    return call->Finish(absl::FailedPreconditionError(
        "this is another cluster: check the address"));
  }
  Broadcast::Delta delta;
  if (request.accept_deltas()) {
    delta = std::bind_front(&StateEncoder::Between, &encoder_);
  }
  broadcast_.Follow(std::move(call), request.after_version(), request.once(),
                    std::move(delta));
}

}  // namespace paramo
