// Connections to serving replicas that can stand in for each other.
#pragma once

#include <cstddef>
#include <memory>
#include <string>
#include <vector>

#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/tls/credentials_ptr.h"

namespace grpc {
class Channel;
}

namespace paramo::serving {

// It connects on first use. Threads: any.
class ReplicaSet {
 public:
  ReplicaSet(std::vector<std::string> addresses, tls::CredentialsPtr tls);

  const std::vector<std::string>& addresses() const { return addresses_; }
  const tls::CredentialsPtr& tls() const { return tls_; }

  // Returns all replicas in the order in which a call should try them. Calls
  // take turns, and replicas that have failed recently come last.
  std::vector<size_t> ChooseOrder();
  // The set and the calls in progress share the channel.
  std::shared_ptr<grpc::Channel> ChannelTo(size_t replica);
  void ReportFailure(size_t replica);
  // Makes the next call connect anew, without gRPC's backoff and with the
  // current certificate.
  void Disconnect(size_t replica, const grpc::Channel* channel);

 private:
  struct State {
    std::shared_ptr<grpc::Channel> channel;
    absl::Duration avoided_until = -absl::InfiniteDuration();
  };

  const std::vector<std::string> addresses_;
  const tls::CredentialsPtr tls_;
  const SteadyClock clock_;

  Mutex mu_;
  std::vector<State> states_ ABSL_GUARDED_BY(mu_);
  size_t turn_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::serving
