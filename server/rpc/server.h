// The gRPC server of a serving process. gRPC's own server spends more time on
// receiving a small lookup than the lookup takes, so it cannot shed load.
// docs/adr/0032-serving-has-its-own-rpc-server.md has the alternatives.
#pragma once

#include <cstddef>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "common/transport/address.h"
#include "common/transport/server/acceptor.h"
#include "common/transport/server/health.h"
#include "common/transport/server/stream_counters.h"
#include "server/rpc/event_loop.h"

namespace paramo::rpc {

struct Service {
  std::string name;                                  // with its package
  absl::flat_hash_map<std::string, Method> methods;  // by name
  // Does a short slice of the work that handlers have queued. All loops call it
  // at the same time, each with its number, counted from 0.
  std::function<Slice(size_t loop)> work;
};

// Offers one service, with grpc.health.v1 and reflection. Calls may outlive the
// server. Threads: any, one at a time.
class Server {
 public:
  struct Options {
    Address listen;  // Port 0 selects a free one.
    size_t threads;
    Service service;
    size_t request_bytes_max;
    // Limits all incomplete requests, and separately all unsent replies.
    size_t buffer_bytes_max;
    // Clients are asked to reconnect after about this long.
    absl::Duration connection_age_max;
    // If set, every call needs a certificate and a permission.
    tls::CredentialsPtr tls;
    AllowedUsers users = {};  // without TLS
  };

  // `metrics` must outlive the server.
  // Errors: those of Listen and AccessControl::Start
  static absl::StatusOr<std::unique_ptr<Server>> Start(
      const Options& options, MetricsRegistry& metrics);
  ~Server() { Shutdown(absl::ZeroDuration()); }

  int port() const { return port_; }
  const AccessControl* access() const { return access_.get(); }  // or null
  // What grpc.health.v1 reports, which is false at first.
  void SetServing(bool serving) { health_.SetServing(serving); }
  // Asks the clients to leave, and waits until they have taken their replies.
  // Disconnects those that remain after `grace`. Idempotent.
  void Shutdown(absl::Duration grace);

 private:
  Server(const Options& options, MetricsRegistry& metrics);
  absl::Status StartLoops(const Options& options);

  const SteadyClock clock_{};
  Budget partial_requests_;
  Budget unsent_replies_;
  const StreamCounters counters_;
  Health health_;
  Methods methods_;
  int port_ = 0;
  std::unique_ptr<AccessControl> access_;
  std::vector<std::unique_ptr<EventLoop>> loops_;
  std::unique_ptr<Acceptor> acceptor_;
};

}  // namespace paramo::rpc
