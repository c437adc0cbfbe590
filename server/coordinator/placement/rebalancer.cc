#include "server/coordinator/placement/rebalancer.h"

#include <algorithm>
#include <utility>

#include "server/coordinator/placement/move_round.h"
#include "server/coordinator/placement/server_sizes.h"

namespace paramo {
namespace {

// By the next round, a takeover of some 30 ms is long over.
constexpr absl::Duration kRoundPeriod = absl::Milliseconds(200);
// Servers tend to be added together. A plan for only the first of them would
// copy shards that the next plan moves again.
constexpr absl::Duration kServersSettle = absl::Seconds(2);
// A server that failed regains no primary for this multiple of balance_after,
// which by default equals the shortest probation.
constexpr int kFailedServerWaits = 3;
// Copies wait this long for a server's first report, and then pass it over.
constexpr absl::Duration kFirstReportWait = absl::Seconds(3);

bool AwaitsReports(const ClusterFacts& facts, absl::Duration now) {
  return std::ranges::any_of(facts.servers, [&](const auto& entry) {
    const ServerFacts& server = entry.second;
    return server.IsUp() && server.unreported_since &&
           now - *server.unreported_since < kFirstReportWait;
  });
}

// A new leader takes the stored servers for running until it hears otherwise.
bool HasUnheardHolder(const ClusterFacts& facts) {
  return std::ranges::any_of(facts.servers, [&](const auto& entry) {
    const auto& [id, server] = entry;
    return server.IsUp() && server.unreported_since &&
           facts.counts.Held(id) > 0;
  });
}

// Every change is a new cluster state, so a figure is rounded up, and stays
// until it is too low or a third too high.
int64_t SteadyFigure(int64_t published, int64_t bytes) {
  const bool holds = bytes <= published && published <= bytes + bytes / 3;
  return holds ? published : bytes + bytes / 8;
}

}  // namespace

Rebalancer::Rebalancer(const RebalancerOptions& options)
    : options_(options),
      planner_(options.shard_count, options.replicas),
      graces_(options.restart_grace, options.crash_grace),
      stages_(options.shard_count, MoveStage::kSettled) {}

void Rebalancer::PlanFirstPlacement(const ClusterFacts& facts) {
  std::vector<uint32_t> servers;
  for (const auto& [id, server] : facts.servers) {
    if (server.TakesShards()) servers.push_back(id);
  }
  planner_.SetServers(std::move(servers));
  FollowSizes(facts, RoomLedger(facts, {}, options_.forget_copies), planner_);
  Replan(facts);
  planner_.Adopt();
}

std::vector<ReplicaAction> Rebalancer::Decide(const ClusterFacts& facts,
                                              absl::Duration now) {
  if (facts.sets.empty() || facts.sets[0].epoch == 0) return {};
  FollowServers(facts, now);
  // Repairs start at once. Whatever must wait is reviewed once in a round.
  const bool is_round = HasPassed(now - round_at_, kRoundPeriod);
  if (is_round && TryAddSecondReplica(facts, now)) return {};
  bool is_due = is_round;
  std::vector<ShardId> unsettled;
  for (ShardId shard = 0; shard < facts.sets.size(); ++shard) {
    const ReplicaSet& set = facts.sets[shard];
    if (set.learners.empty() && facts.IsWhole(shard, set)) continue;
    unsettled.push_back(shard);
    is_due |= stages_[shard] != MoveStage::kAwaitingRoom;
  }
  if (!is_due && !calm_since_) NoteCalm(facts, unsettled, now);
  if (!is_due && (is_balancing_ || !IsCalmForLong(now))) return {};

  ForgetDiscards(facts);
  RoomLedger ledger(facts, discarded_, options_.forget_copies);
  const RoundFacts round = {facts, planner_, graces_, now,
                            AwaitsReports(facts, now)};
  std::map<uint32_t, int64_t> lacking =
      RepairRound(round, ledger).Run(unsettled, stages_);
  discarded_ = ledger.discarded();
  const bool was_balancing = is_balancing_;
  NoteCalm(facts, unsettled, now);
  if (is_round || (is_balancing_ && !was_balancing)) {
    round_at_ = now;
    Move(round, ledger);
    if (!round.awaits_reports) ReportRooms(facts, ledger, std::move(lacking));
  }
  return ledger.actions();
}

// A short balance_after shortens the other waits too.
bool Rebalancer::HasPassed(absl::Duration time, absl::Duration wait) const {
  return time >= wait || (balances() && time >= options_.balance_after);
}

bool Rebalancer::IsCalmForLong(absl::Duration now) const {
  return balances() && calm_since_ &&
         now - *calm_since_ >= options_.balance_after;
}

// A server keeps its place during its grace, and with a full disk. One that had
// other trouble lately is planned only if it still holds replicas.
bool Rebalancer::IsPlannable(const ClusterFacts& facts, uint32_t id,
                             absl::Duration now) const {
  const ServerFacts& server = facts.Of(id);
  if (graces_.IsAwaited(id)) return !server.drained;
  if (!server.TakesShards()) return false;
  if (server.IsFull()) return true;
  const bool had_trouble = now < server.held_down_until ||
                           facts.progress.IsOnProbation(id) ||
                           graces_.IsUnstable(id);
  return facts.CanReplicate(id) && (facts.counts.Held(id) > 0 || !had_trouble);
}

void Rebalancer::FollowServers(const ClusterFacts& facts, absl::Duration now) {
  std::vector<uint32_t> servers;
  for (const auto& [id, server] : facts.servers) {
    if (IsPlannable(facts, id, now)) servers.push_back(id);
  }
  if (!planner_.SetServers(std::move(servers))) return;
  servers_changed_at_ = now;
  Replan(facts);
}

// It waits no longer than the moves to a new server, which would be wasted.
bool Rebalancer::TryAddSecondReplica(const ClusterFacts& facts,
                                     absl::Duration now) {
  if (!options_.adds_second_replica || facts.replicas != 1 ||
      planner_.servers().size() < 2 ||
      !HasPassed(now - servers_changed_at_, kServersSettle)) {
    second_replica_obstacles_.clear();
    return false;
  }
  std::optional<ReplicaObstacles> obstacles =
      FindSecondReplicaObstacles(facts, planner_);
  if (!obstacles) return false;
  second_replica_obstacles_ = *std::move(obstacles);
  if (!second_replica_obstacles_.empty()) return false;
  planner_.SetReplicas(2);
  return true;
}

// The plan starts from where the shards will be when the copies under way have
// ended and the awaited servers are back.
void Rebalancer::Replan(const ClusterFacts& facts) {
  Placement current(facts.sets.size());
  for (ShardId shard = 0; shard < current.size(); ++shard) {
    const ReplicaSet& set = facts.sets[shard];
    ShardServers& servers = current[shard] = facts.UsefulServers(shard, set);
    for (const uint32_t id : graces_.ListAwaited(shard)) {
      if (!std::ranges::contains(servers, id)) servers.push_back(id);
    }
    if (servers.size() > facts.replicas) std::erase(servers, set.leaving);
    // A balanced cluster that returns to its last plan needs no copy.
    const ShardServers& last = planner_.ServersOf(shard);
    const bool keeps_plan = !last.empty() && !follows_primaries_;
    for (const uint32_t id : {set.primary, keeps_plan ? last[0] : 0}) {
      const auto primary = std::ranges::find(servers, id);
      if (primary == servers.end()) continue;
      std::rotate(servers.begin(), primary, primary + 1);
    }
  }
  planner_.Plan(current, facts.counts);
  is_plan_stale_ = follows_primaries_ = false;
}

void Rebalancer::OnOperatorTransfer() {
  is_plan_stale_ = follows_primaries_ = true;
  calm_since_.reset();
}

void Rebalancer::NoteCalm(const ClusterFacts& facts,
                          const std::vector<ShardId>& unsettled,
                          absl::Duration now) {
  const auto is_calm = [&](ShardId shard) {
    const ReplicaSet& set = facts.sets[shard];
    return facts.IsWhole(shard, set) ||
           (stages_[shard] == MoveStage::kAwaitingRoom && set.learners.empty());
  };
  if (facts.progress.HasLinkOnProbation() || HasUnheardHolder(facts) ||
      !std::ranges::all_of(unsettled, is_calm)) {
    calm_since_.reset();
    is_plan_stale_ = true;
  } else {
    if (is_plan_stale_) Replan(facts);
    if (!calm_since_) calm_since_ = now;
  }
  is_balancing_ = IsCalmForLong(now);
}

void Rebalancer::ForgetDiscards(const ClusterFacts& facts) {
  std::erase_if(discarded_, [&](const auto& copy) {
    const auto [shard, id] = copy;
    const ReplicaSet& set = facts.sets[shard];
    return !facts.Of(id).TakesShards() || MemberOf(set, id) ||
           facts.CountUseful(shard, set) >= facts.replicas;
  });
}

void Rebalancer::Move(const RoundFacts& round, RoomLedger& ledger) {
  // A file that fills a disk only briefly moves nothing.
  if (FollowSizes(round.cluster, ledger, planner_)) {
    Replan(round.cluster);
    calm_since_.reset();
    is_balancing_ = false;
  }
  const bool may_copy =
      balances() && !round.awaits_reports &&
      HasPassed(round.now - servers_changed_at_, kServersSettle);
  const bool follows_plan = may_copy && is_balancing_;
  if (follows_plan) planner_.Adopt();
  MoveRound moves(round, kFailedServerWaits * options_.balance_after, ledger,
                  stages_);
  moves.TransferAndDrop(follows_plan, handover_turns_);
  const size_t before = ledger.actions().size();
  const bool relieves = may_copy && moves.Relieve();
  is_plan_stale_ |= ledger.actions().size() > before;
  if (follows_plan && !relieves) moves.FollowPlan();
}

void Rebalancer::ReportRooms(const ClusterFacts& facts,
                             const RoomLedger& ledger,
                             std::map<uint32_t, int64_t> lacking) {
  std::map<uint32_t, int64_t> losses = ledger.ForecastLosses();
  std::map<uint32_t, std::set<ShardId>> discarded;
  for (const auto& [shard, id] : discarded_) discarded[id].insert(shard);
  std::map<uint32_t, ServerRoom> before = std::exchange(rooms_, {});
  for (const auto& [id, server] : facts.servers) {
    if (!server.IsUp()) continue;
    ServerRoom room;
    room.disk_full = server.IsFull();
    room.lacking_bytes = SteadyFigure(before[id].lacking_bytes, lacking[id]);
    room.loss_lacking_bytes =
        SteadyFigure(before[id].loss_lacking_bytes, losses[id]);
    room.discarded = std::move(discarded[id]);
    room.needs_room = lacking[id] > 0 || !room.discarded.empty() ||
                      (ledger.UseOf(id).unneeded > 0 && ledger.IsTight(id));
    if (second_replica_obstacles_.contains(id)) {
      room.second_replica_obstacle = second_replica_obstacles_.at(id);
    }
    if (room != ServerRoom()) rooms_[id] = std::move(room);
  }
}

PendingMoves Rebalancer::CountMoves(const ClusterFacts& facts) const {
  PendingMoves moves;
  for (ShardId shard = 0; balances() && shard < facts.sets.size(); ++shard) {
    const ReplicaSet& set = facts.sets[shard];
    const ShardServers& planned = planner_.ServersOf(shard);
    if (planned.empty() || set.primary == 0 ||
        facts.CountLive(shard, set) == 0) {
      continue;
    }
    if (stages_[shard] == MoveStage::kAwaitingRoom) {
      ++moves.without_room;
      continue;
    }
    moves.primaries +=
        planned[0] != set.primary && !facts.Of(planned[0]).IsFull();
    const auto copying = static_cast<uint32_t>(set.learners.size());
    const auto absent = static_cast<uint32_t>(std::ranges::count_if(
        planned, [&](uint32_t id) { return !MemberOf(set, id); }));
    moves.copying += copying;
    moves.replicas += std::max(absent, copying);
  }
  moves.waiting = !is_balancing_ && moves.replicas + moves.primaries > 0;
  return moves;
}

}  // namespace paramo
