// Service Serving of serving.proto. Each request runs on a thread of gRPC's
// pool, which may wait for the disk, for other shards or for a version.
#pragma once

#include <cstddef>
#include <functional>
#include <memory>
#include <string>

#include "server/serving/follower.h"
#include "server/serving/peers.h"
#include "server/serving/work_queue.h"

namespace grpc {
class Service;
}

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
  WorkQueue& lookup_queue;
  WorkQueue& search_queue;
  VersionLoader& loader;
  VersionPool& pool;
  Peers& peers;
  const Follower& follower;
  const Clock& clock;
  MetricsRegistry& metrics;
};

// The pointer is shared only to hide gRPC's headers from its owner.
std::shared_ptr<grpc::Service> MakeService(const ServiceOptions& options);

}  // namespace paramo::serving
