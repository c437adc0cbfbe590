// The part of own_cluster.h that needs the SDK.
#pragma once

#include <memory>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "server/copy/own_cluster.h"

namespace paramo {

// Errors: those of `check` and of Cluster::Connect
absl::StatusOr<std::unique_ptr<Cluster>> ConnectAsNode(
    const OwnCluster& cluster, const KeepGoing& check);

}  // namespace paramo
