// Fetches the servers' counters on demand, so an unwatched dashboard is free.
#pragma once

#include <map>
#include <memory>
#include <string>
#include <vector>

#include "common/base/mutex.h"
#include "common/health/observation.h"
#include "common/tls/credentials.h"

namespace grpc {
class Channel;
}

namespace paramo {
namespace v1 {
class ClusterState;
class ServerFigures;
}  // namespace v1

// Threads: any.
class ServerPoller {
 public:
  explicit ServerPoller(tls::CredentialsPtr tls);
  ~ServerPoller();

  // Both block for up to two seconds. They reuse a poll that is fresh or still
  // running, so more viewers add no load on the servers.
  v1::ServerFigures FetchFigures(const v1::ClusterState& state);
  std::vector<health::Process> FetchProcesses(const v1::ClusterState& state);

 private:
  struct Sample;

  // The sample is shared by this object and the requests that read it.
  std::shared_ptr<const Sample> Fetch(const v1::ClusterState& state);
  Sample Poll(const v1::ClusterState& state);

  const tls::CredentialsPtr tls_;
  // By address. Used by the one thread that polls.
  std::map<std::string, std::shared_ptr<grpc::Channel>> channels_;

  Mutex mu_;
  CondVar polled_;
  absl::Duration next_poll_ ABSL_GUARDED_BY(mu_);  // infinite during a poll
  absl::Duration polled_at_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
  std::shared_ptr<const Sample> latest_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
