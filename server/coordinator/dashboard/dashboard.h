// Serves the dashboard: the files of page/ and the JSON that they poll.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "common/health/troubles.h"
#include "common/http/http_server.h"
#include "common/transport/address.h"
#include "server/coordinator/dashboard/server_poller.h"
#include "server/coordinator/dashboard/version_poller.h"
#include "server/coordinator/monitor/monitor.h"

namespace paramo {

// The destructor waits for running requests. Threads: any.
class Dashboard {
 public:
  struct Options {
    std::string listen;         // host:port
    std::string password_file;  // may be empty on loopback
    tls::CredentialsPtr tls;    // for requests to servers
    const Monitor& monitor;
    const StateWatch& watch;
    const MetricsRegistry& metrics;
    health::Troubles& troubles;
    StoreLocations locations = {};  // the stores that it may read
  };

  // Errors: those of CheckDashboardAccess and HttpServer::Start.
  static absl::StatusOr<std::unique_ptr<Dashboard>> Start(
      const Options& options);

  std::string address() const { return address_.ToString(); }

 private:
  explicit Dashboard(const Options& options)
      : options_(options),
        servers_(options.tls),
        versions_(options.locations) {}

  HttpResponse Respond(const HttpRequest& request);
  HttpResponse Route(const HttpRequest& request);
  v1::Overview FetchOverview(const std::string& job);
  // The servers that are up, and this coordinator.
  std::vector<health::Process> FetchProcesses(const v1::ClusterState& state);

  const Options options_;
  Address address_;
  ServerPoller servers_;
  VersionPoller versions_;
  std::unique_ptr<HttpServer> http_;
};

}  // namespace paramo
