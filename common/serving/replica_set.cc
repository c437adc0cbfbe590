#include "common/serving/replica_set.h"

#include <grpcpp/channel.h>
#include <grpcpp/support/channel_arguments.h>

#include <utility>

#include "common/base/limits.h"
#include "common/base/random.h"
#include "common/serving/overload.h"
#include "common/transport/grpc_tls.h"
#include "common/transport/settings.h"

namespace paramo::serving {

ReplicaSet::ReplicaSet(std::vector<std::string> addresses,
                       tls::CredentialsPtr tls)
    : addresses_(std::move(addresses)),
      tls_(std::move(tls)),
      channels_(addresses_.size()),
      ranking_(addresses_.size(), MakeRandomId()) {}

std::vector<size_t> ReplicaSet::ChooseOrder() {
  const MutexLock lock(mu_);
  return ranking_.ChooseOrder(clock_.Now());
}

absl::Duration ReplicaSet::SlowAfter(const std::string& kind) {
  const MutexLock lock(mu_);
  return ranking_.SlowAfter(kind);
}

bool ReplicaSet::TryHedge() {
  const MutexLock lock(mu_);
  return ranking_.TryHedge();
}

void ReplicaSet::ReportReply(size_t replica, const std::string& kind,
                             absl::Duration latency) {
  const MutexLock lock(mu_);
  ranking_.ReportReply(replica, kind, latency, clock_.Now());
}

void ReplicaSet::ReportOvertaken(size_t replica, const std::string& kind,
                                 absl::Duration waited) {
  const MutexLock lock(mu_);
  ranking_.ReportOvertaken(replica, kind, waited, clock_.Now());
}

void ReplicaSet::ReportFailure(size_t replica) {
  const MutexLock lock(mu_);
  ranking_.ReportFailure(replica, clock_.Now());
}

CallThrottle::Verdict ReplicaSet::Offer(const std::string& call_class,
                                        absl::Duration timeout) {
  const MutexLock lock(mu_);
  const absl::Duration now = clock_.Now();
  if (limits_[call_class].Admit(timeout, now)) {
    return throttles_[call_class].Offer(now);
  }
  return {0, OverloadedError("earlier calls still wait for the serving "
                             "processes, so this one was not sent; send fewer, "
                             "or add copies or processors")};
}

FlightLimit::Flight ReplicaSet::BeginFlight(const std::string& call_class,
                                            absl::Duration timeout) {
  const MutexLock lock(mu_);
  return limits_[call_class].Begin(timeout, clock_.Now());
}

void ReplicaSet::EndFlight(const std::string& call_class,
                           const FlightLimit::Flight& flight,
                           FlightLimit::Outcome outcome) {
  const MutexLock lock(mu_);
  limits_[call_class].End(flight, outcome, clock_.Now());
}

void ReplicaSet::ReportResult(const std::string& call_class,
                              const absl::Status& status) {
  const MutexLock lock(mu_);
  throttles_[call_class].Report(status, clock_.Now());
}

std::shared_ptr<grpc::Channel> ReplicaSet::ChannelTo(size_t replica) {
  {
    const MutexLock lock(mu_);
    if (channels_[replica] != nullptr) return channels_[replica];
  }
  KeepGrpcInitialised();
  grpc::ChannelArguments arguments;
  ApplyClientSettings(arguments, kMessageBytesMax,
                      absl::Milliseconds(kHandshakeTimeoutMs));
  const auto channel = DialNode(addresses_[replica], arguments, tls_);
  const MutexLock lock(mu_);
  if (channels_[replica] == nullptr) channels_[replica] = channel;
  return channels_[replica];
}

void ReplicaSet::Disconnect(size_t replica, const grpc::Channel* channel) {
  const MutexLock lock(mu_);
  if (channels_[replica].get() == channel) channels_[replica] = nullptr;
}

}  // namespace paramo::serving
