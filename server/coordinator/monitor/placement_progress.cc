#include "server/coordinator/monitor/placement_progress.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

using health::Activity;

struct Holdings {
  int in_sync = 0;
  int learning = 0;
  int leading = 0;                 // shards that no other server could take
  bool is_being_replaced = false;  // one of its shards has a learner
};

std::set<uint32_t> ListSuccessors(const v1::ClusterState& state) {
  std::set<uint32_t> servers;
  for (const v1::Server& server : state.servers()) {
    if (server.status() == v1::SERVER_STATUS_UP && !server.drained() &&
        !server.out_of_reach() && server.sickness() == v1::SICKNESS_NONE) {
      servers.insert(server.id());
    }
  }
  return servers;
}

// A handover that has a successor only waits for snapshots, which report their
// own stalls.
std::map<uint32_t, Holdings> CountHoldings(const v1::ClusterState& state) {
  const std::set<uint32_t> successors = ListSuccessors(state);
  const auto can_take_over = [&](const v1::Replica& replica) {
    return successors.contains(replica.server());
  };
  std::map<uint32_t, Holdings> by_server;
  for (const v1::Shard& shard : state.shards()) {
    if (std::ranges::none_of(shard.in_sync(), can_take_over)) {
      ++by_server[shard.primary()].leading;
    }
    for (const v1::Replica& replica : shard.in_sync()) {
      Holdings& holdings = by_server[replica.server()];
      ++holdings.in_sync;
      holdings.is_being_replaced |= !shard.learners().empty();
    }
    for (const v1::Replica& replica : shard.learners()) {
      ++by_server[replica.server()].learning;
    }
  }
  return by_server;
}

absl::Duration CopyPatience(uint64_t rebuild_limit) {
  if (rebuild_limit == 0) return PlacementProgress::kCopyPatience;
  return PlacementProgress::kCopyPatience *
         std::max(1.0, PlacementProgress::kCopyBytesPerSecond /
                           static_cast<double>(rebuild_limit));
}

void SampleCatchUp(const v1::Server& server, const Holdings& holdings,
                   bool has_gained, absl::Duration copy_patience,
                   health::Troubles& troubles) {
  const health::Work work = {Activity::kCatchUp, 0, server.id()};
  if (has_gained || server.drained() ||
      server.status() != v1::SERVER_STATUS_UP) {
    return troubles.NoteSuccess(work);
  }
  // A learner that is dropped and added again has not made progress.
  if (holdings.learning == 0) return;
  troubles.NoteFailure(
      work,
      absl::StrCat("server ", server.id(), " has not caught up on any of its ",
                   holdings.learning, " new replicas"),
      copy_patience);
}

// A drain is complete when the server leads nothing and no copy is under way.
// It keeps the replicas that no other server can take.
void SampleDrain(const v1::Server& server, const Holdings& holdings,
                 bool has_lost, absl::Duration copy_patience,
                 health::Troubles& troubles) {
  const bool is_draining =
      server.drained() && !has_lost && server.status() == v1::SERVER_STATUS_UP;
  const auto sample = [&](uint32_t stage, bool pending, const char* obstacle,
                          absl::Duration patience) {
    const health::Work work = {Activity::kDrain, stage, server.id()};
    if (!is_draining || !pending) return troubles.NoteSuccess(work);
    troubles.NoteFailure(work,
                         absl::StrCat("server ", server.id(), " still holds ",
                                      holdings.in_sync, " replicas ", obstacle),
                         patience);
  };
  sample(0, holdings.is_being_replaced, "whose copies do not finish",
         copy_patience);
  sample(1, !holdings.is_being_replaced && holdings.leading > 0,
         "and no other server takes them", PlacementProgress::kPatience);
}

// A shard without a running replica is offline, which the state itself shows.
void SampleFailovers(const v1::ClusterState& state,
                     health::Troubles& troubles) {
  std::set<std::pair<uint32_t, uint64_t>> up;
  for (const v1::Server& server : state.servers()) {
    if (server.status() != v1::SERVER_STATUS_UP) continue;
    up.emplace(server.id(), server.incarnation());
  }
  const auto is_up = [&](const v1::Replica& replica) {
    return up.contains({replica.server(), replica.incarnation()});
  };
  for (const v1::Shard& shard : state.shards()) {
    const health::Work work = {Activity::kFailover, shard.id()};
    if (!shard.fencing() || std::ranges::none_of(shard.in_sync(), is_up)) {
      troubles.NoteSuccess(work);
      continue;
    }
    troubles.NoteFailure(work,
                         absl::StrCat("the replicas of shard ", shard.id(),
                                      " have not confirmed its new epoch"),
                         PlacementProgress::kPatience);
  }
}

}  // namespace

void PlacementProgress::Sample(const v1::ClusterState* state) {
  if (state == nullptr) {
    in_sync_.clear();
    return troubles_.Forget([](const health::Work&) { return true; });
  }
  // The time that copies took under another limit says nothing about them.
  const uint64_t limit = state->rebuild_bytes_per_second();
  if (std::exchange(rebuild_limit_, limit) != limit) {
    troubles_.Forget([](const health::Work& work) {
      return work.activity == Activity::kCatchUp ||
             work.activity == Activity::kDrain;
    });
  }
  const absl::Duration patience = CopyPatience(limit);
  std::map<uint32_t, Holdings> by_server = CountHoldings(*state);
  for (const v1::Server& server : state->servers()) {
    const Holdings& holdings = by_server[server.id()];
    const int before = std::exchange(in_sync_[server.id()], holdings.in_sync);
    SampleCatchUp(server, holdings, holdings.in_sync > before, patience,
                  troubles_);
    SampleDrain(server, holdings, holdings.in_sync < before, patience,
                troubles_);
  }
  SampleFailovers(*state, troubles_);
}

}  // namespace paramo
