// Service Federations (proto/paramo/v1/federated.proto).
#pragma once

#include <memory>

#include "common/clock/clock.h"
#include "common/metrics/metrics.h"
#include "server/federated/host.h"

namespace grpc {
class Service;
}

namespace paramo::federated {

// The arguments outlive the service, which outlives its gRPC server.
std::unique_ptr<grpc::Service> MakeService(Host& host, const Clock& clock,
                                           MetricsRegistry& metrics);

}  // namespace paramo::federated
