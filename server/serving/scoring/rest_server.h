// The HTTP/1.1 server for scores. Unlike the server for metrics, this server
// reads request bodies, keeps connections open, and supports mutual TLS.
#pragma once

#include <cstddef>
#include <memory>

#include "common/base/worker_pool.h"
#include "common/transport/address.h"
#include "common/transport/server/acceptor.h"
#include "server/serving/scoring/rest_connection.h"

namespace paramo::serving {

// One client host may have half of these.
inline constexpr size_t kRestConnectionsMax = 1024;

// Each connection has a thread. The destructor closes idle connections, and
// lets the requests in progress finish. Threads: any.
class RestServer {
 public:
  // `metrics` must outlive the server. Errors: those of Listen and Acceptor
  static absl::StatusOr<std::unique_ptr<RestServer>> Start(
      const Address& listen, RestOptions options, MetricsRegistry& metrics);
  ~RestServer();

  int port() const { return port_; }
  // From now on, each response asks its client to reconnect.
  void Drain() { shared_.draining.store(true, std::memory_order_relaxed); }

 private:
  explicit RestServer(RestOptions options);

  RestShared shared_;
  int port_ = 0;
  WorkerPool threads_{"rest", kRestConnectionsMax};
  std::unique_ptr<Acceptor> acceptor_;
};

}  // namespace paramo::serving
