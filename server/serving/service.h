// Service Serving of serving.proto. The server's event loops look up the rows
// in memory. A request gets a thread only to search, or to wait for the disk,
// other shards or a version.
#pragma once

#include <cstddef>
#include <functional>
#include <string>

#include "client/loading/width_history.h"
#include "server/rpc/server.h"
#include "server/serving/admission/backlog.h"
#include "server/serving/admission/work_queue.h"
#include "server/serving/follower.h"
#include "server/serving/peers.h"

namespace paramo::serving {

// The bytes of the requests in progress. Forwarded requests have the same
// again, so that requests that wait for each other's shards can finish.
struct RequestBudgets {
  size_t lookup_bytes;  // and of all other requests but searches
  size_t search_bytes;
};

// The referenced objects must outlive the service.
struct ServiceOptions {
  GroupMember self;
  RequestBudgets budgets;
  std::function<absl::Status()> health;
  Backlog& backlog;
  WorkQueue& loop_queue;  // for long lookups in memory; one turn per event loop
  WorkQueue&
      disk_queue;  // also for long lookups that have waited for a version
  WorkQueue& search_queue;
  VersionLoader& loader;
  VersionPool& pool;
  WidthHistory& widths;
  Peers& peers;
  const Follower& follower;
  const Clock& clock;
  MetricsRegistry& metrics;
};

// The methods share the service's state. Destroying the last of them waits for
// the requests in progress.
rpc::Service MakeService(const ServiceOptions& options);

}  // namespace paramo::serving
