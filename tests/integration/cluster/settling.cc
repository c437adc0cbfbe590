#include "tests/integration/cluster/settling.h"

#include <algorithm>
#include <cstdint>
#include <map>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"
#include "tests/kit/wait.h"

namespace paramo::test {
namespace {

// The servers that are up, by id.
using UpServers = std::map<uint32_t, const v1::Server*>;

absl::Status Pending(const auto&... parts) {
  return absl::DeadlineExceededError(
      absl::StrCat("the cluster does not settle: ", parts...));
}

size_t CountTakers(const UpServers& up) {
  return std::ranges::count_if(
      up, [](const auto& entry) { return !entry.second->drained(); });
}

absl::Status CheckShard(const v1::Shard& shard, size_t replicas,
                        const UpServers& up) {
  if (shard.primary() == 0 || shard.fencing() || shard.learners_size() > 0 ||
      shard.leaving() != 0 || shard.outdated_size() > 0) {
    return Pending("shard ", shard.id(), " is changing its replicas");
  }
  size_t staying = 0;
  for (const v1::Replica& replica : shard.in_sync()) {
    const auto server = up.find(replica.server());
    if (server == up.end() ||
        server->second->incarnation() != replica.incarnation()) {
      return Pending("shard ", shard.id(), " has a failed replica");
    }
    staying += server->second->drained() ? 0 : 1;
  }
  if (staying < std::min(replicas, CountTakers(up)) ||
      std::cmp_less(shard.in_sync_size(), shard.min_insync())) {
    return Pending("shard ", shard.id(), " lacks a replica");
  }
  if (staying >= replicas && std::cmp_less(staying, shard.in_sync_size())) {
    return Pending("shard ", shard.id(), " is on a drained server");
  }
  return absl::OkStatus();
}

// The moves to an empty server are planned only after it has registered.
bool HasUnplannedServer(const v1::ClusterState& state, const UpServers& up) {
  std::multiset<uint32_t> held;
  for (const v1::Shard& shard : state.shards()) {
    for (const v1::Replica& replica : shard.in_sync()) {
      held.insert(replica.server());
    }
  }
  return held.size() >= CountTakers(up) && state.moves().without_room() == 0 &&
         std::ranges::any_of(up, [&](const auto& entry) {
           return !entry.second->drained() && !held.contains(entry.first);
         });
}

absl::Status CheckServer(const v1::Server& server,
                         const v1::ClusterState& state) {
  const Peer peer(server.address());
  const auto own = peer.State();
  if (!own.ok() || own->version() < state.version()) {
    return Pending("server ", server.id(), " lacks the newest state");
  }
  if (!std::ranges::equal(own->shards(), state.shards(), {}, &v1::Shard::epoch,
                          &v1::Shard::epoch)) {
    return Pending("the shards have changed again");
  }
  std::set<uint32_t> led;
  for (const v1::Shard& shard : state.shards()) {
    if (shard.primary() == server.id()) led.insert(shard.id());
  }
  std::set<uint32_t> served;
  const v1::StatsReply stats = peer.Stats();
  for (const v1::ShardStats& shard : stats.shards()) {
    served.insert(shard.shard());
  }
  if (served == led) return absl::OkStatus();
  return Pending("server ", server.id(), " does not serve exactly its shards");
}

absl::Status CheckSettled(const Peer& coordinator,
                          const SettleOptions& options) {
  const auto state = coordinator.State();
  if (!state.ok()) return Pending(state.status().message());
  UpServers up;
  for (const v1::Server& server : state->servers()) {
    if (server.status() == v1::SERVER_STATUS_UP) up[server.id()] = &server;
  }
  if (std::ssize(up) != options.servers || state->shards().empty()) {
    return Pending(up.size(), " of ", options.servers, " servers are up");
  }
  for (const v1::Shard& shard : state->shards()) {
    PARAMO_RETURN_IF_ERROR(CheckShard(shard, state->replicas(), up));
  }
  // Moves that fit on no disk may never start, so they do not count.
  if (state->moves().replicas() + state->moves().primaries() > 0 ||
      (options.balances && HasUnplannedServer(*state, up))) {
    return Pending("moves are pending");
  }
  for (const auto& [id, server] : up) {
    PARAMO_RETURN_IF_ERROR(CheckServer(*server, *state));
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status Settle(const Peer& coordinator, const SettleOptions& options) {
  absl::Status status;
  WaitUntil([&] {
    status = CheckSettled(coordinator, options);
    return status.ok();
  });
  return status;
}

}  // namespace paramo::test
