#include "server/copy/own_cluster.h"

#include <chrono>
#include <utility>

#include "client/snapshot/cluster_runs.h"
#include "client/snapshot/results.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "server/copy/own_cluster_internal.h"

namespace paramo {
namespace {

// Connecting cannot be interrupted, so it proceeds in short attempts.
constexpr std::chrono::seconds kConnectTimeout{3};
constexpr int kConnectAttempts = 10;

}  // namespace

absl::StatusOr<std::unique_ptr<Cluster>> ConnectAsNode(
    const OwnCluster& cluster, const KeepGoing& check) {
  ConnectOptions options;
  options.addresses = cluster.addresses;
  options.tls_dir = cluster.tls_dir;
  options.timeout = kConnectTimeout;
  options.shm = false;
  options.keep_memory = false;  // the process configures its own allocator
  options.log = [](const std::string& line) { LogWarning("%s", line); };
  absl::Status status;
  for (int attempt = 0; attempt < kConnectAttempts; ++attempt) {
    PARAMO_RETURN_IF_ERROR(check());
    auto connected = Cluster::Connect(options);
    if (connected.ok()) return *std::move(connected);
    status = client::ToAbsl(connected.status());
    if (!absl::IsUnavailable(status) && !absl::IsDeadlineExceeded(status))
      break;
  }
  return status;
}

absl::Status CopyOwnErasures(const OwnCluster& cluster, const std::string& log,
                             erasure::StoreRuns& store,
                             const KeepGoing& check) {
  PARAMO_ASSIGN_OR_RETURN(const auto connected, ConnectAsNode(cluster, check));
  client::ClusterRuns runs(*connected, [&] { return !check().ok(); });
  return store.CopyFrom(runs, log);
}

}  // namespace paramo
