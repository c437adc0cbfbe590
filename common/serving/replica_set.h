// Connections to serving replicas that can stand in for each other.
#pragma once

#include <cstddef>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/serving/call_throttle.h"
#include "common/serving/copy_ranking.h"
#include "common/serving/flight_limit.h"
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

  // See CopyRanking.
  std::vector<size_t> ChooseOrder();
  absl::Duration SlowAfter(const std::string& kind);
  bool TryHedge();
  void ReportReply(size_t replica, const std::string& kind,
                   absl::Duration latency);
  void ReportOvertaken(size_t replica, const std::string& kind,
                       absl::Duration waited);
  void ReportFailure(size_t replica);

  // See CallThrottle and FlightLimit. Each `call_class` has its own.
  CallThrottle::Verdict Offer(const std::string& call_class,
                              absl::Duration timeout);
  FlightLimit::Flight BeginFlight(const std::string& call_class,
                                  absl::Duration timeout);
  void EndFlight(const std::string& call_class,
                 const FlightLimit::Flight& flight,
                 FlightLimit::Outcome outcome);
  void ReportResult(const std::string& call_class, const absl::Status& status);

  // The set and the calls in progress share the channel.
  std::shared_ptr<grpc::Channel> ChannelTo(size_t replica);
  // Makes the next call connect anew, without gRPC's backoff and with the
  // current certificate.
  void Disconnect(size_t replica, const grpc::Channel* channel);

 private:
  const std::vector<std::string> addresses_;
  const tls::CredentialsPtr tls_;
  const SteadyClock clock_;

  Mutex mu_;
  std::vector<std::shared_ptr<grpc::Channel>> channels_ ABSL_GUARDED_BY(mu_);
  CopyRanking ranking_ ABSL_GUARDED_BY(mu_);
  std::map<std::string, CallThrottle> throttles_ ABSL_GUARDED_BY(mu_);
  std::map<std::string, FlightLimit> limits_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::serving
