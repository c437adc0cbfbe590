#include "server/coordinator/placement/move_round.h"

#include <algorithm>
#include <tuple>
#include <utility>

namespace paramo {

MoveRound::MoveRound(const RoundFacts& facts, absl::Duration lead_after,
                     RoomLedger& ledger, std::vector<MoveStage>& stages)
    : facts_(facts),
      cluster_(facts.cluster),
      lead_after_(lead_after),
      ledger_(ledger),
      stages_(stages) {
  for (ShardId shard = 0; shard < stages.size(); ++shard) {
    const ReplicaSet& set = ledger.set(shard);
    for (const ServerLife& life : set.learners) {
      copies_.Take(set.primary, life.server);
    }
    if (set.learners.empty() && cluster_.IsWhole(shard, set) &&
        !facts.planner.ServersOf(shard).empty()) {
      idle_.insert(idle_.end(), shard);
      stages[shard] = MoveStage::kSettled;
    }
  }
  for (const ReplicaAction& action : ledger.actions()) {
    idle_.erase(action.shard);
  }
}

// A drain that was called off also leaves more replicas than wanted.
void MoveRound::TransferAndDrop(bool follows_plan, HandoverTurns& turns) {
  using enum ReplicaAction::Kind;
  MoveBudget transfers;
  std::erase_if(idle_, [&](ShardId shard) {
    const ReplicaSet& set = ledger_.set(shard);
    const bool has_surplus = set.in_sync.size() > cluster_.replicas;
    if (!follows_plan && set.leaving == 0) return has_surplus;
    const ServerLife leaving =
        has_surplus ? ChooseLeaving(shard, /*added=*/0) : ServerLife();
    const std::optional<ServerLife> successor =
        ChooseSuccessor(shard, leaving.server);
    if (successor || leaving.server == set.primary) {
      stages_[shard] = MoveStage::kTransferring;
      if (successor &&
          (cluster_.Of(set.primary).IsFull() || turns.RequestHandover()) &&
          transfers.TryTake(set.primary, successor->server)) {
        ledger_.Apply({kTransfer, shard, *successor});
      }
      return true;
    }
    if (!has_surplus) return false;
    stages_[shard] = MoveStage::kDropping;
    // The remaining replicas must not depend on one that awaits its repair.
    if (std::ranges::all_of(set.in_sync, [&](const ServerLife& life) {
          return life == leaving || cluster_.CanTakeOver(shard, life);
        })) {
      ledger_.Apply({kDrop, shard, leaving});
    }
    return true;
  });
}

bool MoveRound::CanLead(ShardId shard, const ServerLife& life) const {
  return cluster_.CanTakeOver(shard, life) &&
         !cluster_.Of(life.server).IsFull() &&
         !cluster_.progress.IsSick(life.server) &&
         cluster_.CountWorkingLinks(ledger_.set(shard), life.server) + 1 ==
             std::ssize(ledger_.set(shard).in_sync);
}

// A server that failed may soon fail again, and each failure of a primary
// pauses its shards.
bool MoveRound::IsRested(uint32_t server) const {
  return !cluster_.progress.IsOnProbation(server) &&
         facts_.now - cluster_.Of(server).flapped_at >= lead_after_;
}

// The planned primary, or any fit backup if the primary is leaving. A full
// primary does not wait until its successor is rested.
std::optional<ServerLife> MoveRound::ChooseSuccessor(ShardId shard,
                                                     uint32_t leaving) const {
  const ReplicaSet& set = ledger_.set(shard);
  const uint32_t planned = facts_.planner.ServersOf(shard)[0];
  std::optional<ServerLife> best;
  for (const ServerLife& life : set.in_sync) {
    const uint32_t id = life.server;
    if (id == set.primary || id == leaving ||
        (id != planned && leaving != set.primary) || !CanLead(shard, life) ||
        !(IsRested(id) || cluster_.Of(set.primary).IsFull())) {
      continue;
    }
    if (id == planned) return life;
    if (!best || cluster_.counts.Led(id) < cluster_.counts.Led(best->server)) {
      best = life;
    }
  }
  return best;
}

// The domains that the shard would use. Either server may be 0 for none.
Zones::Spread MoveRound::ComputeSpread(ShardId shard, uint32_t added,
                                       uint32_t removed) const {
  std::vector<uint32_t> servers =
      cluster_.UsefulServers(shard, ledger_.set(shard));
  if (added != 0) servers.push_back(added);
  std::erase(servers, removed);
  return facts_.planner.zones().ComputeSpread(servers, cluster_.replicas);
}

// A move never costs a shard a zone that the operator has named. It may cost a
// host, because the only server of a host would otherwise fill its disk.
bool MoveRound::MayLeave(uint32_t server, Zones::Spread before,
                         Zones::Spread after) const {
  return after.zones >= before.zones ||
         !facts_.planner.zones().HasNamedZone(server);
}

// The replica that the move has named, if it may leave. Otherwise the shard
// keeps as many domains as it can, and then its planned replicas.
ServerLife MoveRound::ChooseLeaving(ShardId shard, uint32_t added) const {
  const ReplicaSet& set = ledger_.set(shard);
  const Planner& planner = facts_.planner;
  // The replica that has joined last is the new one.
  const Zones::Spread before =
      ComputeSpread(shard, 0, set.in_sync.back().server);
  return std::ranges::max(set.in_sync, {}, [&](const ServerLife& life) {
    const uint32_t id = life.server;
    const Zones::Spread after = ComputeSpread(shard, added, id);
    return std::tuple(id == set.leaving && MayLeave(id, before, after), after,
                      !planner.IsPlanned(shard, id),
                      id != set.primary || added == planner.ServersOf(shard)[0],
                      cluster_.progress.IsOnProbation(id),
                      ledger_.UseOf(id).replicas - ledger_.UseOf(id).leaving -
                          planner.ShareOf(id));
  });
}

bool MoveRound::CanCopy(ShardId shard, uint32_t server) const {
  return cluster_.CanReceive(shard, ledger_.set(shard), server) &&
         facts_.now >= cluster_.Of(server).held_down_until &&
         !cluster_.progress.IsOnProbation(server) &&
         !facts_.graces.IsUnstable(server);
}

bool MoveRound::Relieve() {
  std::vector<uint32_t> servers;
  for (const auto& [id, server] : cluster_.servers) {
    if (server.TakesShards() && ledger_.NeedsRelief(id)) servers.push_back(id);
  }
  bool is_possible = false;
  while (!servers.empty()) {
    const auto fullest = std::ranges::max_element(
        servers, {}, [this](uint32_t id) { return ledger_.FillOf(id); });
    if (!ledger_.NeedsRelief(*fullest) || !TryRelieve(*fullest, is_possible)) {
      servers.erase(fullest);
    }
  }
  return is_possible;
}

// Prefers a move that the plan has anyway, and then the emptiest server. Two
// replicas come to share a host only if no other move is possible.
bool MoveRound::TryRelieve(uint32_t server, bool& is_possible) {
  const Planner& planner = facts_.planner;
  using Moves =
      std::vector<std::tuple<bool, bool, bool, double, ShardId, uint32_t>>;
  Moves moves;
  Moves onto_used_host;
  for (const ShardId shard : idle_) {
    if (!MemberOf(ledger_.set(shard), server) || ledger_.SizeOf(shard) == 0) {
      continue;
    }
    const Zones::Spread before = ComputeSpread(shard, 0, 0);
    for (const auto& [id, target] : cluster_.servers) {
      if (!ledger_.MayHaveRoom(id) || !CanCopy(shard, id) ||
          !ledger_.Admit(shard, id, CopyClaim::kOrdinary).fits) {
        continue;
      }
      const Zones::Spread after = ComputeSpread(shard, id, server);
      if (!MayLeave(server, before, after)) continue;
      Moves& list = after < before ? onto_used_host : moves;
      list.emplace_back(
          !planner.IsPlanned(shard, id), planner.IsPlanned(shard, server),
          !planner.IsInCopysetOf(shard, id), ledger_.FillOf(id), shard, id);
    }
  }
  if (moves.empty()) moves = std::move(onto_used_host);
  is_possible |= !moves.empty();
  std::ranges::sort(moves);
  return std::ranges::any_of(moves, [&](const auto& move) {
    return TryStartMove(std::get<4>(move), std::get<5>(move), server);
  });
}

void MoveRound::FollowPlan() {
  const Planner& planner = facts_.planner;
  // Planned primaries are copied first, because they take over requests.
  std::vector<std::pair<ShardId, uint32_t>> wanted;
  for (size_t rank = 0; rank < cluster_.replicas; ++rank) {
    for (const ShardId shard : idle_) {
      const ShardServers& planned = planner.ServersOf(shard);
      if (rank >= planned.size()) continue;
      if (MemberOf(ledger_.set(shard), planned[rank])) continue;
      if (ledger_.Admit(shard, planned[rank], CopyClaim::kOrdinary).fits) {
        wanted.emplace_back(shard, planned[rank]);
      } else {
        stages_[shard] = MoveStage::kAwaitingRoom;
      }
    }
  }
  const bool lacks_room =
      std::ranges::contains(stages_, MoveStage::kAwaitingRoom);
  for (const auto& [shard, id] : wanted) {
    if (!idle_.contains(shard)) continue;
    stages_[shard] = MoveStage::kQueued;
    // A server that exchanges replicas holds only a few more than its share.
    // Some server is always below that limit, unless copies lack room.
    const bool is_crowded =
        ledger_.UseOf(id).replicas >= planner.ShareOf(id) + kMovesPerServer;
    if ((is_crowded && !lacks_room) || !CanCopy(shard, id) ||
        !copies_.Allows(ledger_.set(shard).primary, id) ||
        !ledger_.Admit(shard, id, CopyClaim::kOrdinary).fits) {
      continue;
    }
    const uint32_t leaving = ChooseLeaving(shard, id).server;
    if (!planner.IsPlanned(shard, leaving)) TryStartMove(shard, id, leaving);
  }
}

bool MoveRound::TryStartMove(ShardId shard, uint32_t server, uint32_t leaving) {
  if (!copies_.TryTake(ledger_.set(shard).primary, server)) return false;
  ledger_.Apply({ReplicaAction::Kind::kStartCopy, shard,
                 cluster_.LifeOf(server), leaving});
  stages_[shard] = MoveStage::kCopying;
  idle_.erase(shard);
  return true;
}

}  // namespace paramo
