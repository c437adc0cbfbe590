// Fetches the servers' counters on demand, so an unwatched dashboard is free.
#pragma once

#include <map>
#include <memory>
#include <string>

#include "common/base/mutex.h"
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

  // Blocks for up to two seconds. Returns the previous figures while they are
  // fresh or another thread polls, so more viewers add no load on the servers.
  v1::ServerFigures Fetch(const v1::ClusterState& state);

 private:
  v1::ServerFigures Poll(const v1::ClusterState& state);

  const tls::CredentialsPtr tls_;
  // By address. Used by the one thread that polls.
  std::map<std::string, std::shared_ptr<grpc::Channel>> channels_;

  Mutex mu_;
  absl::Duration next_poll_ ABSL_GUARDED_BY(mu_);  // infinite during a poll
  std::unique_ptr<v1::ServerFigures> latest_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
