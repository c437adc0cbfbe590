#include "client/cli/commands/drain.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/health/room_check.h"
#include "common/health/shard_health.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {
namespace {

using Replicas = google::protobuf::RepeatedPtrField<v1::Replica>;

bool Names(const Replicas& replicas, uint32_t server) {
  return std::any_of(
      replicas.begin(), replicas.end(),
      [&](const v1::Replica& replica) { return replica.server() == server; });
}

// Whether the shard has all its replicas without the drained servers. The
// coordinator then drops their replicas with its next change.
bool IsReplaced(const v1::ClusterState& state, const v1::Shard& shard) {
  const auto staying =
      std::ranges::count_if(state.servers(), [&](const v1::Server& server) {
        return server.status() == v1::SERVER_STATUS_UP && !server.drained() &&
               Names(shard.in_sync(), server.id());
      });
  return state.replicas() > 0 && staying >= state.replicas();
}

// Whether a server that stays could take a replica that is drained, is taking
// it, or has taken it.
bool HasTaker(const v1::ClusterState& state, const v1::Shard& shard) {
  if (!shard.learners().empty() || IsReplaced(state, shard)) return true;
  return std::any_of(state.servers().begin(), state.servers().end(),
                     [&](const v1::Server& server) {
                       return server.status() == v1::SERVER_STATUS_UP &&
                              !server.drained() &&
                              !Names(shard.in_sync(), server.id());
                     });
}

// Whether a server that stays has an in-sync backup of the shard.
bool HasSuccessor(const v1::ClusterState& state, const v1::Shard& shard) {
  return std::ranges::any_of(state.servers(), [&](const v1::Server& server) {
    return server.status() == v1::SERVER_STATUS_UP && !server.drained() &&
           server.id() != shard.primary() &&
           Names(shard.in_sync(), server.id());
  });
}

std::string WhyItStays(const v1::ClusterState& state, const v1::Shard& shard) {
  if (!HasIntactReplica(state, shard)) {
    return absl::StrCat("shard ", shard.id(), " is offline: see `paramo shard ",
                        "describe ", shard.id(), "`");
  }
  if (MostAreDown(state)) {
    return "no shard moves while more than half of the servers are down: start "
           "them, or drain all that are lost";
  }
  if (HasSuccessor(state, shard)) {
    return absl::StrCat("shard ", shard.id(),
                        " has not been handed to its backup yet");
  }
  if (!shard.learners().empty()) {
    return absl::StrCat("server ", shard.learners(0).server(),
                        " is still copying shard ", shard.id());
  }
  if (!HasTaker(state, shard)) {
    return absl::StrCat("shard ", shard.id(),
                        " has no replica on another server that is up and not "
                        "drained, and no other server could take one: start "
                        "one");
  }
  return absl::StrCat("no other replica of shard ", shard.id(), " is in sync");
}

}  // namespace

Drain LookAtDrain(const v1::ClusterState& state, uint32_t id) {
  Drain drain;
  drain.most_are_down = MostAreDown(state);
  for (const v1::Server& server : state.servers()) {
    if (server.id() != id) continue;
    drain.known = true;
    drain.marked = server.drained();
  }
  for (const v1::Shard& shard : state.shards()) {
    drain.conflicts += std::ranges::count(shard.conflicting(), id);
    if (!Names(shard.in_sync(), id) && !Names(shard.learners(), id)) continue;
    ++drain.holds;
    if (shard.primary() == id) {
      ++drain.leads;
      const bool is_offline = !HasIntactReplica(state, shard);
      if (drain.obstacle.empty() ||
          (is_offline && !drain.leads_offline_shard)) {
        drain.obstacle = WhyItStays(state, shard);
      }
      drain.leads_offline_shard |= is_offline;
      drain.awaits_handover |= HasSuccessor(state, shard);
    } else if (!HasTaker(state, shard)) {
      ++drain.stranded;
    }
  }
  if (const auto lacking = health::ListLackingRoom(state); !lacking.empty()) {
    drain.lacks_room = true;
    drain.obstacle = "replicas fit on no disk: " + health::JoinNames(lacking);
  }
  return drain;
}

}  // namespace paramo::cli
