#include "common/serving/replica_set.h"

#include <grpcpp/channel.h>
#include <grpcpp/support/channel_arguments.h>

#include <algorithm>
#include <numeric>
#include <utility>

#include "common/base/limits.h"
#include "common/base/random.h"
#include "common/transport/grpc_tls.h"
#include "common/transport/settings.h"

namespace paramo::serving {
namespace {

constexpr absl::Duration kAvoidTime = absl::Seconds(2);

}  // namespace

ReplicaSet::ReplicaSet(std::vector<std::string> addresses,
                       tls::CredentialsPtr tls)
    : addresses_(std::move(addresses)),
      tls_(std::move(tls)),
      states_(addresses_.size()),
      turn_(MakeRandomId()) {}

std::vector<size_t> ReplicaSet::ChooseOrder() {
  std::vector<size_t> order(addresses_.size());
  std::iota(order.begin(), order.end(), 0);
  const absl::Duration now = clock_.Now();
  const MutexLock lock(mu_);
  const auto avoided =
      std::partition(order.begin(), order.end(), [&](size_t replica) {
        mu_.AssertHeld();
        return states_[replica].avoided_until <= now;
      });
  if (const size_t healthy = avoided - order.begin(); healthy > 1) {
    std::rotate(order.begin(), order.begin() + turn_++ % healthy, avoided);
  }
  return order;
}

std::shared_ptr<grpc::Channel> ReplicaSet::ChannelTo(size_t replica) {
  {
    const MutexLock lock(mu_);
    if (states_[replica].channel != nullptr) return states_[replica].channel;
  }
  KeepGrpcInitialised();
  grpc::ChannelArguments arguments;
  ApplyClientSettings(arguments, kMessageBytesMax,
                      absl::Milliseconds(kHandshakeTimeoutMs));
  const auto channel = DialNode(addresses_[replica], arguments, tls_);
  const MutexLock lock(mu_);
  if (states_[replica].channel == nullptr) states_[replica].channel = channel;
  return states_[replica].channel;
}

void ReplicaSet::ReportFailure(size_t replica) {
  const MutexLock lock(mu_);
  states_[replica].avoided_until = clock_.Now() + kAvoidTime;
}

void ReplicaSet::Disconnect(size_t replica, const grpc::Channel* channel) {
  const MutexLock lock(mu_);
  State& state = states_[replica];
  if (state.channel.get() == channel) state.channel = nullptr;
}

}  // namespace paramo::serving
