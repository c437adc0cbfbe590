// The REST form of the Open Inference Protocol for one model. A request goes
//
//   authorize -> read the body -> wait for a turn -> choose the version
//             -> parse -> look up rows, also on other shards -> compute
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "common/clock/deadline.h"
#include "common/scoring/published_model.h"
#include "common/transport/server/access_control.h"
#include "server/serving/request_metrics.h"
#include "server/serving/requests.h"
#include "server/serving/scoring/column_metrics.h"
#include "server/serving/scoring/rest_connection.h"
#include "server/serving/version_pool.h"

namespace paramo::serving {

// Threads: any.
class ScoreService {
 public:
  // The referenced objects must outlive the service.
  struct Options {
    std::string model;
    const AccessControl* access;  // null without TLS
    bool needs_loopback_host;     // in the header Host
    std::function<absl::Status()> readiness;
    absl::Duration default_timeout;  // of a request that states none
    // A request keeps its turn while it waits for other shards, because the
    // turns bound the memory. That cannot deadlock, because the lookups of
    // other shards use other queues.
    WorkQueue& queue;
    VersionPool& pool;  // whose loader has LoaderOptions::scores
    Peers& peers;
    const Clock& clock;
    MetricsRegistry& metrics;
  };

  explicit ScoreService(Options options);

  HttpResponse Answer(const RestRequest& request);

 private:
  struct Route;

  absl::Status Authorize(const RestRequest& request) const;
  absl::StatusOr<Route> FindRoute(const std::string& path) const;
  // Both set `is_late` if the scores missed the request's own deadline.
  absl::StatusOr<HttpResponse> Dispatch(const RestRequest& request,
                                        bool& is_late);
  absl::StatusOr<HttpResponse> Infer(const RestRequest& request,
                                     uint64_t number, bool& is_late);
  absl::Status AwaitTurn(const RestRequest& request,
                         const WorkQueue::Demand& demand,
                         WorkQueue::Turn& turn) const;
  RequestScope MakeScope(const RestRequest& request);
  // Sets scope.version. The number 0 stands for the current version.
  absl::Status OpenVersion(uint64_t number, RequestScope& scope) const;
  absl::StatusOr<std::vector<scoring::FoundRows>> LookUpRows(
      RequestScope& scope, const std::vector<std::string>& entries,
      const std::vector<uint64_t>& keys);

  const Options options_;
  Budget lookups_{SIZE_MAX};  // the number of turns bounds their memory
  RequestMetrics metrics_{options_.metrics, "Infer"};
  ColumnMetrics columns_{options_.metrics};
  Counter& examples_;
  Counter& keys_;
  Counter& unknown_keys_;
};

}  // namespace paramo::serving
