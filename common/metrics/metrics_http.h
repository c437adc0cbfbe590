// The endpoint for scrapers and probes.
//   GET /metrics   the Prometheus page
//   GET /healthz   200 "ok", or 503 and the reason
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <string>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/http/http_server.h"
#include "common/metrics/metrics.h"

namespace paramo {

// Life: started by the composition root; the destructor waits for running
// callbacks. They may run concurrently.
class MetricsHttp {
 public:
  struct Options {
    std::string host = "127.0.0.1";       // a numeric address, IPv4 or IPv6
    int port = 0;                         // 0 = any free one
    MetricsRegistry* registry = nullptr;  // gains the resident-memory gauge
    // Ready to serve? nullptr means always.
    std::function<absl::Status()> health;
    // More paths that respond as /healthz does.
    std::map<std::string, std::function<absl::Status()>> probes;
    // For reading a request, and for writing its answer.
    absl::Duration timeout = absl::Seconds(2);
  };

  // Errors: INVALID_ARGUMENT  `host` is not a numeric address
  //         UNAVAILABLE       the port is taken
  static absl::StatusOr<std::unique_ptr<MetricsHttp>> Start(Options options);

  int port() const { return server_->port(); }

 private:
  MetricsHttp() = default;

  MetricsRegistry::Token memory_;
  std::unique_ptr<HttpServer> server_;
};

}  // namespace paramo
