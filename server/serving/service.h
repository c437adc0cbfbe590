// Service Serving of serving.proto. Each request runs on a thread of gRPC's
// pool, which may wait for the disk, for other shards or for a version.
#pragma once

#include <cstddef>
#include <memory>
#include <string>

#include "server/serving/follower.h"

namespace grpc {
class Service;
}

namespace paramo::serving {

// The referenced objects must outlive the service.
struct ServiceOptions {
  std::string model;
  std::string alias;
  size_t request_bytes_max;  // of all requests in progress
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
