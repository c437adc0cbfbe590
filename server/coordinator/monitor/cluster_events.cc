#include "server/coordinator/monitor/cluster_events_internal.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/health/shard_health.h"

namespace paramo {
namespace {

constexpr size_t kClusterEventsMax = 200;
// Equal changes of several shards within this time make one event.
constexpr double kSameEventSeconds = 30;

bool IsUpAndWell(const v1::Server& server) {
  return IsUpAndReachable(server) && server.sickness() == v1::SICKNESS_NONE;
}

std::string ServerCondition(const v1::Server& server) {
  if (server.status() != v1::SERVER_STATUS_UP) {
    return server.stopping() ? "stopped" : "is down";
  }
  if (server.out_of_reach() && !IsStalled(server)) {
    return "is out of reach";
  }
  if (server.sickness() != v1::SICKNESS_NONE) {
    return absl::StrCat("is sick: ", server.sickness_cause());
  }
  if (server.stopping()) return "is stopping";
  return server.drained() ? "is being drained" : "is up";
}

}  // namespace

void ClusterEvents::Observe(const v1::ClusterState& state, double now) {
  if (!state.runs().empty() && run_ != state.runs().rbegin()->id()) {
    run_ = state.runs().rbegin()->id();
    shards_.clear();
    Add(Kind::kNormal, "This coordinator became the leader", now);
  }
  for (const v1::Server& server : state.servers()) ObserveServer(server, now);
  for (int id = 0; const v1::ShardHealth health : ComputeShardHealth(state)) {
    ObserveShard(state.shards(id++), health, now);
  }
}

void ClusterEvents::ObserveServer(const v1::Server& server, double now) {
  const v1::Server before = std::exchange(servers_[server.id()], server);
  for (const uint32_t peer : server.broken_links()) {
    if (peer < server.id() ||
        std::ranges::count(before.broken_links(), peer) > 0) {
      continue;
    }
    Add(Kind::kFailure,
        absl::StrCat("The link between servers ", server.id(), " and ", peer,
                     " is broken"),
        now);
  }
  const std::string condition = ServerCondition(server);
  if (before.incarnation() == server.incarnation() &&
      ServerCondition(before) == condition) {
    return;
  }
  const bool failed = !IsUpAndWell(server) && !server.stopping();
  Add(failed ? Kind::kFailure : Kind::kNormal,
      absl::StrCat("Server ", server.id(), " ", condition), now);
}

void ClusterEvents::ObserveShard(const v1::Shard& shard, v1::ShardHealth health,
                                 double now) {
  if (health == v1::SHARD_HEALTH_NO_PRIMARY) return;
  Settled& settled = shards_[shard.id()];
  const v1::ShardHealth before = std::exchange(settled.health, health);
  if (health == v1::SHARD_HEALTH_OFFLINE) {
    if (before != health) AddForShard(Kind::kFailure, "Offline", now);
    return;
  }
  if (settled.primary != 0 && settled.primary != shard.primary()) {
    const v1::Server& old = servers_[settled.primary];
    const bool planned = old.incarnation() == settled.incarnation &&
                         (IsUpAndWell(old) || old.stopping());
    AddForShard(planned ? Kind::kNormal : Kind::kFailure,
                absl::StrCat(planned ? "Handover" : "Failover", " from server ",
                             old.id()),
                now);
  }
  settled.primary = shard.primary();
  settled.incarnation = servers_[shard.primary()].incarnation();
  if (before == v1::SHARD_HEALTH_OFFLINE) {
    AddForShard(Kind::kNormal, "Back online", now);
  } else if (health == v1::SHARD_HEALTH_OK && before != health &&
             before != v1::SHARD_HEALTH_NO_PRIMARY) {
    AddForShard(Kind::kNormal, "Fully replicated again", now);
  }
}

void ClusterEvents::Add(Kind kind, const std::string& text, double now) {
  v1::ClusterEvent& event = events_.emplace_back();
  event.set_time(now);
  event.set_text(text);
  event.set_failure(kind == Kind::kFailure);
  if (events_.size() > kClusterEventsMax) events_.pop_front();
}

void ClusterEvents::AddForShard(Kind kind, const std::string& text,
                                double now) {
  for (auto event = events_.rbegin(); event != events_.rend(); ++event) {
    if (event->shards() == 0 || now - event->time() > kSameEventSeconds) break;
    if (event->text() == text) return event->set_shards(event->shards() + 1);
  }
  Add(kind, text, now);
  events_.back().set_shards(1);
}

}  // namespace paramo
