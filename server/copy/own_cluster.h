// A process of the cluster as a client of that cluster. This header hides the
// SDK, whose names clash with the server's.
#pragma once

#include <functional>
#include <string>

#include "absl/status/status.h"

namespace paramo {
namespace erasure {
class StoreRuns;
}  // namespace erasure

// How a process reaches its own cluster.
struct OwnCluster {
  std::string addresses;  // of the coordinators, separated by commas
  std::string tls_dir;    // empty without TLS
};

// Polled while a call waits. An error ends the wait.
using KeepGoing = std::function<absl::Status()>;

// Copies an erasure log of the cluster to a store.
// Errors: those of `check`, Cluster::Connect and StoreRuns::CopyFrom
absl::Status CopyOwnErasures(const OwnCluster& cluster, const std::string& log,
                             erasure::StoreRuns& store, const KeepGoing& check);

}  // namespace paramo
