#include "server/service/control/restart.h"

#include <algorithm>
#include <map>
#include <set>

#include "absl/strings/str_cat.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

size_t CountAmong(
    const google::protobuf::RepeatedPtrField<v1::Replica>& replicas,
    const std::set<ReplicaId>& servers) {
  return static_cast<size_t>(std::count_if(
      replicas.begin(), replicas.end(), [&](const v1::Replica& replica) {
        return servers.contains({replica.server(), replica.incarnation()});
      }));
}

bool IsRunning(const v1::Server& server) {
  return server.status() == v1::SERVER_STATUS_UP && !server.out_of_reach() &&
         !server.stopping();
}

}  // namespace

size_t CountShardsToHandOver(const v1::ClusterState& state,
                             const ReplicaId& self) {
  if (!state.has_failure_detection()) return 0;  // a 0.1.0 coordinator
  std::set<ReplicaId> others;
  for (const v1::Server& server : state.servers()) {
    if (IsRunning(server) && !server.drained() && server.id() != self.server) {
      others.insert({server.id(), server.incarnation()});
    }
  }
  size_t count = 0;
  for (const v1::Shard& shard : state.shards()) {
    if (CountAmong(shard.in_sync(), {self}) == 0) continue;
    const size_t staying = CountAmong(shard.in_sync(), others);
    if ((shard.primary() == self.server && staying > 0) ||
        (staying < shard.min_insync() &&
         CountAmong(shard.learners(), others) > 0)) {
      ++count;
    }
  }
  return count;
}

absl::Status CheckCaughtUp(const v1::ClusterState& state,
                           const ReplicaId& self) {
  std::set<ReplicaId> up;
  std::map<ShardId, size_t> reserved;  // for servers that are restarting
  const v1::Server* entry = nullptr;
  for (const v1::Server& server : state.servers()) {
    if (server.id() == self.server) entry = &server;
    if (server.status() == v1::SERVER_STATUS_UP) {
      up.insert({server.id(), server.incarnation()});
    } else if (!server.drained()) {
      for (const ShardId shard : server.reserved_shards()) ++reserved[shard];
    }
  }
  if (entry == nullptr || !IsRunning(*entry) || !up.contains(self)) {
    return absl::UnavailableError("the coordinator does not reach this server");
  }
  // A crashed predecessor's replicas look live until its silence is noticed.
  for (const v1::Server& server : state.servers()) {
    if (&server != entry && server.status() == v1::SERVER_STATUS_UP &&
        !server.name().empty() && server.name() == entry->name()) {
      return absl::UnavailableError(
          absl::StrCat("server ", server.id(), " is up under the same --name"));
    }
  }
  if (entry->drained()) return absl::OkStatus();
  size_t behind = 0;
  for (const v1::Shard& shard : state.shards()) {
    if (shard.epoch() == 0) {
      return absl::UnavailableError("waiting for the cluster's other servers");
    }
    const size_t live = CountAmong(shard.in_sync(), up);
    const bool lacking = live + reserved[shard.id()] < state.replicas() ||
                         CountAmong(shard.learners(), {self}) > 0;
    if (lacking && live > 0 && live != state.replicas() &&
        CountAmong(shard.in_sync(), {self}) == 0) {
      ++behind;
    }
  }
  if (behind == 0) return absl::OkStatus();
  return absl::UnavailableError(
      absl::StrCat("catching up: ", behind, " shards lack a replica"));
}

}  // namespace paramo
