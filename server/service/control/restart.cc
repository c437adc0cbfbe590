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
         !server.stopping() && server.sickness() == v1::SICKNESS_NONE;
}

bool IsAwaited(const v1::Server& server, Await await) {
  return await == Await::kAnybody || !server.stopping() ||
         (server.status() != v1::SERVER_STATUS_UP &&
          !server.reserved_shards().empty());
}

// The other servers, as one that is stopping sees them.
struct Others {
  std::set<ReplicaId> staying;
  std::set<ReplicaId> takers;  // running and not drained
  size_t absent = 0;           // down or about to be, and not retired
  size_t down = 0;             // likewise, as the coordinator counts them
  bool awaited = false;        // one that does not stay may return
};

Others SurveyOthers(const v1::ClusterState& state, uint32_t self, Await await) {
  Others others;
  for (const v1::Server& server : state.servers()) {
    const ReplicaId id = {server.id(), server.incarnation()};
    const bool up = server.status() == v1::SERVER_STATUS_UP;
    if (id.server == self) continue;
    if (up && !server.out_of_reach() &&
        (!server.stopping() || id.server > self)) {
      others.staying.insert(id);
      if (IsRunning(server) && !server.drained()) others.takers.insert(id);
    } else if (up || !server.drained()) {
      ++others.absent;
      others.down += up ? 0 : 1;
      others.awaited |= !server.drained() && IsAwaited(server, await);
    }
  }
  return others;
}

}  // namespace

size_t CountShardsToHandOver(const v1::ClusterState& state,
                             const ReplicaId& self) {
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

size_t CountShardsToKeepServing(const v1::ClusterState& state,
                                const ReplicaId& self, Await await) {
  if (await == Await::kNobody || state.replicas() < 2) return 0;
  const Others others = SurveyOthers(state, self.server, await);
  // With most servers down, the coordinator places no replica and drops none,
  // so the primaries would wait for this server's acknowledgements.
  const size_t all = others.staying.size() + others.absent + 1;
  const bool can_place = others.down * 2 <= all;
  const bool can_drop = (others.absent + 1) * 2 <= all;
  size_t count = 0;
  for (const v1::Shard& shard : state.shards()) {
    if (CountAmong(shard.in_sync(), {self}) == 0) continue;
    const bool has_taker =
        CountAmong(shard.in_sync(), others.takers) < others.takers.size();
    if (CountAmong(shard.in_sync(), others.staying) < shard.min_insync()) {
      count += others.awaited || (can_place && has_taker) ? 1 : 0;
    } else if (!can_drop && others.awaited) {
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
    } else if (server.stopping() && !server.drained()) {
      for (const ShardId shard : server.reserved_shards()) ++reserved[shard];
    }
  }
  if (entry != nullptr && entry->sickness() != v1::SICKNESS_NONE) {
    return absl::UnavailableError(
        absl::StrCat("this server is sick: ", entry->sickness_cause()));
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
    if (std::ranges::contains(shard.conflicting(), self.server)) continue;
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
