#include "server/coordinator/placement/repair_round.h"

#include <algorithm>
#include <compare>
#include <functional>
#include <tuple>
#include <utility>

#include "common/base/fault_point.h"
#include "server/coordinator/placement/move_budget.h"

namespace paramo {
namespace {

using Action = ReplicaAction::Kind;

// Outdated copies are discarded only if all their replicas fit again by a clear
// margin.
constexpr double kDiscardFillMax = 0.9;

// How well a server suits a missing replica. The least rank wins, and an
// earlier field outweighs all later ones.
struct RepairRank {
  bool is_unawaited = false;  // the shard has no grace for it
  bool is_held_down = false;
  bool is_doubtful = false;
  bool lacks_ordinary_room = false;  // the copy fits only because it is urgent
  Zones::Sharing sharing;  // of zones and hosts with the shard's replicas
  int negated_working_links = 0;  // to the shard's replicas
  bool needs_checkpoint = false;  // it cannot catch up from the log
  bool would_evict = false;
  bool exceeds_share = false;
  bool is_unplanned = false;
  bool is_outside_copyset = false;
  int replicas_held = 0;

  auto operator<=>(const RepairRank&) const = default;
};

}  // namespace

std::map<uint32_t, int64_t> RepairRound::Run(std::vector<ShardId> shards,
                                             std::vector<MoveStage>& stages) {
  std::erase_if(shards, [&](ShardId shard) {
    stages[shard] = MoveStage::kUnavailable;
    const ReplicaSet& set = ledger_.set(shard);
    return set.epoch == 0 || set.fencing || cluster_.CountLive(shard, set) == 0;
  });
  for (const ShardId shard : shards) Prune(shard);
  // Shards whose pushes are blocked get room first, and drains get it last.
  std::ranges::stable_sort(shards, {}, [this](ShardId shard) {
    const ReplicaSet& set = ledger_.set(shard);
    return std::tuple(!IsBlocked(shard), !cluster_.Of(set.primary).IsFull(),
                      cluster_.CountLive(shard, set));
  });
  for (const ShardId shard : shards) PreferReturned(shard);
  for (const ShardId shard : shards) stages[shard] = Replenish(shard);
  std::map<uint32_t, int64_t> lacking;
  for (const ShardId shard : shards) {
    if (stages[shard] == MoveStage::kAwaitingRoom) AddLack(shard, lacking);
  }
  ledger_.ForgetRefused();
  if (lacking.empty()) return lacking;
  // With only the space for the missing replicas, crowded disks would fill
  // next.
  for (const auto& [id, server] : cluster_.servers) {
    if (!server.TakesShards()) continue;
    lacking[id] = std::max(lacking[id], ledger_.ComputeShortfall(id));
  }
  return lacking;
}

// Cancels the copies that cannot finish or are not needed, and drops drained
// replicas that have been replaced.
void RepairRound::Prune(ShardId shard) {
  const ReplicaSet before = ledger_.set(shard);
  for (const ServerLife& life : before.learners) {
    if (!cluster_.IsUseful(shard, life) ||
        !cluster_.CanLearn(before, life.server) ||
        ledger_.HasLostRoom(shard, life.server)) {
      ledger_.Apply({Action::kCancelCopy, shard, life});
    }
  }
  const ReplicaSet set = ledger_.set(shard);
  if (cluster_.CountUseful(shard, set) < CountWanted(shard)) return;
  if (set.leaving != 0) moving_.push_back(shard);
  for (const ServerLife& life : set.learners) {
    if (set.leaving == 0) ledger_.Apply({Action::kCancelCopy, shard, life});
  }
  for (const ServerLife& life : set.in_sync) {
    if (cluster_.Of(life.server).drained && life.server != set.primary) {
      ledger_.Apply({Action::kDrop, shard, life});
    }
  }
}

// In the middle of a move, a shard may have enough other replicas, but two of
// them in one zone or host. Its drained replica then waits for a further one.
size_t RepairRound::CountWanted(ShardId shard) const {
  const ReplicaSet& set = ledger_.set(shard);
  const size_t replicas = cluster_.replicas;
  if (set.in_sync.size() <= replicas) return replicas;
  std::vector<uint32_t> staying = cluster_.UsefulServers(shard, set);
  staying.resize(cluster_.CountUseful(shard, set));
  const Zones& zones = facts_.planner.zones();
  const Zones::Spread spread = zones.ComputeSpread(staying, replicas);
  if (staying.size() == cluster_.CountLive(shard, set) ||
      staying.size() < replicas || spread.zones == replicas) {
    return replicas;
  }
  const std::optional<uint32_t> next =
      set.learners.empty() ? ChooseServer(shard) : set.learners[0].server;
  if (!next) return replicas;
  staying.push_back(*next);
  const bool adds_domain = zones.ComputeSpread(staying, replicas) > spread;
  return adds_domain ? staying.size() : replicas;
}

size_t RepairRound::CountMissing(ShardId shard) const {
  const ReplicaSet& set = ledger_.set(shard);
  const size_t present = cluster_.CountUseful(shard, set) + set.learners.size();
  return std::max(CountWanted(shard), present) - present;
}

// A shard waits for absent servers only if it accepts pushes, also once its
// stopping members have gone. It does not wait for a disk that will stay full.
size_t RepairRound::CountAwaited(ShardId shard) const {
  const ReplicaSet& set = ledger_.set(shard);
  size_t may_lack = cluster_.replicas - MinInSync(cluster_.replicas);
  for (const ServerLife& life : set.in_sync) {
    const ServerFacts& server = cluster_.Of(life.server);
    const bool stays_full = server.IsFull() && ledger_.NeedsRelief(life.server);
    if (may_lack > 0 && cluster_.IsUseful(shard, life) &&
        (server.stopping || stays_full)) {
      --may_lack;
    }
  }
  const std::vector<uint32_t> present = cluster_.UsefulServers(shard, set);
  const size_t awaited =
      std::ranges::count_if(facts_.graces.ListAwaited(shard), [&](uint32_t id) {
        return !std::ranges::contains(present, id) &&
               !(cluster_.Of(id).IsFull() && ledger_.NeedsRelief(id));
      });
  return std::min(awaited, may_lack);
}

bool RepairRound::IsBlocked(ShardId shard) const {
  const ReplicaSet& set = ledger_.set(shard);
  return cluster_.CountLive(shard, set) + set.learners.size() <
         MinInSync(cluster_.replicas);
}

MoveStage RepairRound::Replenish(ShardId shard) {
  // A backup that only the coordinator cannot reach is still in sync.
  const bool is_unsettled = std::ranges::any_of(
      ledger_.set(shard).in_sync, [this](const ServerLife& life) {
        return cluster_.Of(life.server).out_of_reach;
      });
  while (const size_t missing = CountMissing(shard)) {
    const bool has_taker =
        std::ranges::any_of(cluster_.servers, [&](const auto& server) {
          return cluster_.CanReceive(shard, ledger_.set(shard), server.first);
        });
    if (!has_taker || IsFaultPointHeld("coordinator.repair.step") ||
        is_unsettled) {
      return MoveStage::kAwaitingServer;
    }
    const bool waits = missing <= CountAwaited(shard) ||
                       (facts_.awaits_reports && !IsBlocked(shard));
    const bool has_returned = std::ranges::any_of(
        facts_.graces.ListAwaited(shard),
        [&](uint32_t id) { return IsCandidate(shard, id); });
    if (waits && !has_returned) return MoveStage::kAwaitingServer;
    const std::optional<uint32_t> next = ChooseServer(shard);
    if (next && (!waits || facts_.graces.IsAwaited(*next, shard))) {
      ledger_.Apply({Action::kStartCopy, shard, cluster_.LifeOf(*next)});
      continue;
    }
    if (!waits && TryCancelMove(shard)) continue;
    if (!next && !facts_.awaits_reports) DiscardOutdatedCopies(shard);
    const bool lacks_room =
        !next && !facts_.awaits_reports && !ListCandidates(shard).empty();
    return lacks_room ? MoveStage::kAwaitingRoom : MoveStage::kAwaitingServer;
  }
  return ledger_.set(shard).learners.empty() ? MoveStage::kSettled
                                             : MoveStage::kCopying;
}

// A server that can catch up from the log replaces a checkpoint that has
// clearly further to go. The copy of a move continues beside it.
void RepairRound::PreferReturned(ShardId shard) {
  const ReplicaSet set = ledger_.set(shard);
  if (cluster_.CountLive(shard, set) >= cluster_.replicas ||
      cluster_.CountUseful(shard, set) + set.learners.size() !=
          cluster_.replicas) {
    return;
  }
  const ServerLife slowest =
      std::ranges::max(set.learners, {}, [&](const ServerLife& life) {
        return std::pair(!ledger_.EstimateCatchUp(shard, life.server),
                         ledger_.EstimateWrites(shard, life.server));
      });
  if (ledger_.EstimateCatchUp(shard, slowest.server)) return;
  for (const auto& [id, server] : cluster_.servers) {
    const std::optional<int64_t> bytes = ledger_.EstimateCatchUp(shard, id);
    if (!bytes || 2 * *bytes >= ledger_.EstimateWrites(shard, slowest.server) ||
        !cluster_.CanReceive(shard, set, id) || IsDoubtful(set, id) ||
        facts_.now < server.held_down_until || !Admit(shard, id).fits) {
      continue;
    }
    if (set.leaving == 0) ledger_.Apply({Action::kCancelCopy, shard, slowest});
    return ledger_.Apply({Action::kStartCopy, shard, cluster_.LifeOf(id)});
  }
}

bool RepairRound::IsDoubtful(const ReplicaSet& set, uint32_t server) const {
  return facts_.graces.IsUnstable(server) ||
         cluster_.progress.IsOnProbation(server) ||
         cluster_.progress.IsLinkOnProbation(set.primary, server);
}

CopyAdmission RepairRound::Admit(ShardId shard, uint32_t server) const {
  const bool had_replica = ledger_.FindCopy(shard, server) != nullptr ||
                           cluster_.Of(server).damaged.contains(shard) ||
                           ledger_.IsDiscarded(shard, server);
  CopyClaim claim = CopyClaim::kOrdinary;
  if (IsBlocked(shard)) {
    claim = CopyClaim::kBlocked;
  } else if (cluster_.CountLive(shard, ledger_.set(shard)) <
             cluster_.replicas) {
    if (ledger_.HasIdleCopy(shard)) claim = CopyClaim::kRelocated;
    if (had_replica) claim = CopyClaim::kReturning;
  }
  return ledger_.Admit(shard, server, claim);
}

// Pushes must not wait for the end of a hold-down.
bool RepairRound::IsCandidate(ShardId shard, uint32_t server) const {
  return cluster_.CanReceive(shard, ledger_.set(shard), server) &&
         !cluster_.Of(server).unreported_since &&
         (facts_.now >= cluster_.Of(server).held_down_until ||
          IsBlocked(shard));
}

std::vector<uint32_t> RepairRound::ListCandidates(ShardId shard) const {
  std::vector<uint32_t> servers;
  for (const auto& [id, server] : cluster_.servers) {
    if (IsCandidate(shard, id)) servers.push_back(id);
  }
  return servers;
}

// The best server on which the copy fits.
std::optional<uint32_t> RepairRound::ChooseServer(ShardId shard) const {
  std::vector<uint32_t> servers = ListCandidates(shard);
  std::erase_if(servers, [&](uint32_t id) { return !Admit(shard, id).fits; });
  if (servers.empty()) return std::nullopt;
  const ReplicaSet& set = ledger_.set(shard);
  const Planner& planner = facts_.planner;
  const std::vector<uint32_t> present = cluster_.UsefulServers(shard, set);
  const auto rank = [&](uint32_t id) {
    const int held = ledger_.UseOf(id).replicas;
    const bool catches_up = ledger_.EstimateCatchUp(shard, id).has_value();
    return RepairRank{
        .is_unawaited = !facts_.graces.IsAwaited(id, shard),
        .is_held_down = facts_.now < cluster_.Of(id).held_down_until,
        .is_doubtful = IsDoubtful(set, id),
        .lacks_ordinary_room =
            !catches_up && !ledger_.Admit(shard, id, CopyClaim::kOrdinary).fits,
        .sharing = planner.zones().ComputeSharing(id, present),
        .negated_working_links = -cluster_.CountWorkingLinks(set, id),
        .needs_checkpoint = !catches_up,
        .would_evict = ledger_.WouldEvict(shard, id),
        .exceeds_share = held >= planner.ShareOf(id) + kMovesPerServer,
        .is_unplanned = !planner.IsPlanned(shard, id),
        .is_outside_copyset = !planner.IsInCopysetOf(shard, id),
        .replicas_held = held};
  };
  return std::ranges::min(servers, {}, rank);
}

// A move gives way if it takes the room that the missing replica needs.
bool RepairRound::TryCancelMove(ShardId shard) {
  const std::vector<uint32_t> candidates = ListCandidates(shard);
  for (const ShardId moving : moving_) {
    const ReplicaSet& set = ledger_.set(moving);
    // Relieving a full disk unblocks pushes.
    if (set.learners.empty() ||
        (cluster_.Of(set.leaving).IsFull() && !IsBlocked(shard))) {
      continue;
    }
    const ReplicaAction cancel = {Action::kCancelCopy, moving, set.learners[0]};
    if (!std::ranges::contains(candidates, cancel.replica.server)) continue;
    const bool makes_room = ledger_.ApplyIf(
        cancel, [&] { return Admit(shard, cancel.replica.server).fits; });
    if (makes_room) return true;
  }
  return false;
}

// Of the outdated copies, a shard keeps the newest, one for each missing
// replica. Such a copy can also block its own replacement: it has the rows that
// were deleted since, and a checkpoint needs room beside it.
void RepairRound::DiscardOutdatedCopies(ShardId shard) {
  const size_t live = cluster_.CountLive(shard, ledger_.set(shard));
  if (live >= cluster_.replicas || live < MinInSync(cluster_.replicas)) return;
  std::vector<uint32_t> servers = ListCandidates(shard);
  std::erase_if(servers, [&](uint32_t id) {
    return !ledger_.FindCopy(shard, id) || ledger_.IsDiscarded(shard, id);
  });
  std::ranges::sort(servers, std::greater(), [&](uint32_t id) {
    return std::pair(ledger_.FindCopy(shard, id)->lsn, -ledger_.FillOf(id));
  });
  for (size_t rank = 0; rank < servers.size(); ++rank) {
    const uint32_t id = servers[rank];
    const RoomLedger::Use& use = ledger_.UseOf(id);
    const int64_t bytes = ledger_.FindCopy(shard, id)->bytes;
    const bool has_shrunk = bytes - ledger_.SizeOf(shard) > bytes / 50;
    const bool blocks_checkpoint = !cluster_.Of(id).IsFull() &&
                                   !ledger_.EstimateCatchUp(shard, id) &&
                                   use.unneeded == 0;
    const bool would_fit =
        ledger_.FillOf(id) <= kDiscardFillMax && use.learners == 0;
    if (live + rank >= cluster_.replicas ||
        (would_fit && (has_shrunk || blocks_checkpoint))) {
      ledger_.NoteDiscarded(shard, id);
    }
  }
}

// Charges each missing replica to the server that comes closest to having room.
// The figure has one shard to spare, because a repair may choose differently.
void RepairRound::AddLack(ShardId shard, std::map<uint32_t, int64_t>& lacking) {
  std::vector<std::pair<int64_t, uint32_t>> servers;
  for (const uint32_t id : ListCandidates(shard)) {
    servers.emplace_back(Admit(shard, id).lacking_bytes, id);
  }
  std::ranges::sort(servers);
  servers.resize(std::min(servers.size(), CountMissing(shard)));
  for (const auto& [bytes, id] : servers) {
    if (bytes == 0) continue;
    ledger_.NoteRefused(shard, id);
    lacking[id] = std::max(lacking[id], Admit(shard, id).lacking_bytes);
  }
}

}  // namespace paramo
