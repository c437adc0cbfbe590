// What follows from the verdicts of ProgressJudge (rule 3.14).
//
// A primary is replaced by a transfer that removes no replica. Its successor
// asks to drop it only after saving a promise, so a successor that turns out to
// be hung too never becomes the shard's only in-sync replica.
#include <algorithm>
#include <tuple>

#include "server/coordinator/placement/replica_sets.h"

namespace paramo {
namespace {

// A request to drop a backup is decided this long after the stall time at the
// latest. Verdicts on a server or on all of its links take up to 4 s, and a
// client's first complaint takes 5 s.
constexpr absl::Duration kWeighingMax = absl::Seconds(6);
// Older trouble may have ended, so it does not hasten the drop of a backup.
constexpr absl::Duration kCurrentTrouble = absl::Seconds(2);

}  // namespace

void ReplicaSets::JudgeProgress(absl::Duration now) {
  if (!facts_.progress.needs_tick()) return;
  ProgressJudge::Servers up;
  for (const auto& [id, server] : facts_.servers) {
    // A hung disk can block the probes too, but heartbeats still name it.
    if (!server.incarnation) continue;
    up[id] = {.answers = server.IsUp() && !server.late,
              .holds = facts_.counts.Held(id) > 0};
  }
  facts_.progress.Tick(up, now);
}

std::set<uint32_t> ReplicaSets::ListReplacedStalled() const {
  std::set<uint32_t> servers;
  for (const auto& [id, verdict] : facts_.progress.verdicts()) {
    if (verdict.sickness == Sickness::kStalled && facts_.counts.Led(id) == 0) {
      servers.insert(id);
    }
  }
  return servers;
}

void ReplicaSets::ReplaceSickPrimary(ShardId shard) {
  if (!facts_.progress.IsSick(facts_.sets[shard].primary)) return;
  if (const std::optional<ServerLife> successor = ChooseFitter(shard)) {
    HandOver(shard, *successor);
  }
}

// A primary that waits for a backup cannot tell which of the two is cut off.
// It repeats its request, so doing nothing here postpones the decision.
void ReplicaSets::WeighDrop(const ReplicaNews& news) {
  const ReplicaSet& set = facts_.sets[news.shard];
  const uint32_t peer = news.peer.server;
  if (!news.waited || !Names(set.in_sync, news.peer) ||
      !facts_.IsUp(news.peer) || facts_.HasStopped(news.shard, news.peer)) {
    return Drop(news.shard, news.peer);
  }
  const absl::Duration stall = options_.progress.stall;
  const bool is_last = IsLastWellBackup(set, peer);
  // A stall that has ended does not explain a long silence.
  if (is_last && *news.waited >= stall
          ? facts_.progress.IsWaiting(peer, *news.waited)
          : facts_.progress.Explains(peer, *news.waited)) {
    return Drop(news.shard, news.peer);
  }
  facts_.progress.OnLinkWait(set.primary, peer, *news.waited);
  const bool is_broken = facts_.progress.IsBroken(set.primary, peer);
  const bool is_due =
      *news.waited >= stall + kWeighingMax ||
      (!is_last && facts_.progress.SicknessOf(peer) == Sickness::kIsolated);
  if (is_last && (is_broken || is_due)) return ChooseEnd(news, is_due);
  const bool is_undecided =
      (*news.waited >= stall && !is_broken) ||
      std::ranges::any_of(set.in_sync, [this](const ServerLife& life) {
        return facts_.progress.HasUndecidedLink(life.server);
      });
  if (is_undecided && !is_due) return;
  if (const std::optional<ServerLife> successor = ChooseFitter(news.shard)) {
    return HandOver(news.shard, *successor);
  }
  // The backup makes progress again, and pushes or a failover need it. The new
  // epoch makes the primary withdraw its request.
  const bool is_needed = set.in_sync.size() <= MinInSync(facts_.replicas) ||
                         (is_last && Answers(news.peer));
  if (!is_broken && !is_due && is_needed) return Change(news.shard, set);
  Drop(news.shard, news.peer);
}

// Only one end of the failing link can stay. A primary that drops its last
// backup cannot be replaced, even if clients turn out not to reach it. So the
// drop waits for their complaints, unless the backup is evidently cut off.
void ReplicaSets::ChooseEnd(const ReplicaNews& news, bool is_due) {
  const uint32_t primary = facts_.sets[news.shard].primary;
  const uint32_t peer = news.peer.server;
  if (const std::optional<ServerLife> successor = ChooseFitter(news.shard)) {
    return HandOver(news.shard, *successor);
  }
  // A verdict on the backup may be left over from trouble that has ended.
  if (!IsDrained(news.peer) && facts_.CanTakeOver(news.shard, news.peer) &&
      facts_.progress.IsLikelierCutOff(primary, peer,
                                       options_.progress.recovery)) {
    // A stalled server would hand the shard back. Its verdict ends within the
    // recovery time, unless it waits again and is dropped.
    if (facts_.progress.SicknessOf(peer) == Sickness::kStalled) return;
    return HandOver(news.shard, news.peer);
  }
  const absl::Duration age = std::min(kCurrentTrouble, *news.waited / 2);
  if (is_due || facts_.progress.IsLikelierCutOff(peer, primary, age)) {
    Drop(news.shard, news.peer);
  }
}

bool ReplicaSets::IsLastWellBackup(const ReplicaSet& set,
                                   uint32_t backup) const {
  return std::ranges::none_of(set.in_sync, [&](const ServerLife& life) {
    return life.server != set.primary && life.server != backup &&
           facts_.IsUp(life) &&
           !facts_.progress.Explains(life.server, options_.progress.stall);
  });
}

// The best of the in-sync backups that could lead better than the primary.
std::optional<ServerLife> ReplicaSets::ChooseFitter(ShardId shard) const {
  const ReplicaSet& set = facts_.sets[shard];
  const auto rank = [&](const ServerLife& life) {
    return std::tuple(
        -facts_.CountWorkingLinks(set, life.server), IsDrained(life),
        facts_.progress.Explains(life.server, options_.progress.stall),
        facts_.progress.IsOnProbation(life.server),
        facts_.counts.Led(life.server));
  };
  std::optional<ServerLife> best;
  for (const ServerLife& life : set.in_sync) {
    if (life.server == set.primary || !facts_.CanTakeOver(shard, life) ||
        !IsFitter(set, life)) {
      continue;
    }
    if (!best || rank(life) < rank(*best)) best = life;
  }
  return best;
}

// The relation has no cycle, so a shard moves again only on new evidence.
bool ReplicaSets::IsFitter(const ReplicaSet& set,
                           const ServerLife& backup) const {
  // The verdict on a full server ends once the server leads nothing.
  if (facts_.Of(set.primary).IsFull() && facts_.Of(backup.server).IsFull()) {
    return false;
  }
  if (facts_.progress.IsBroken(set.primary, backup.server) &&
      facts_.progress.IsLikelierCutOff(backup.server, set.primary,
                                       options_.progress.recovery)) {
    return false;
  }
  const Sickness of_primary = facts_.progress.SicknessOf(set.primary);
  const Sickness of_backup = facts_.progress.SicknessOf(backup.server);
  if (std::max(of_primary, of_backup) >= Sickness::kUnreached) {
    return of_backup < of_primary;
  }
  // A drained server would hand the shard straight back.
  if (IsDrained(backup) && of_primary == Sickness::kNone) return false;
  const int gain = facts_.CountWorkingLinks(set, backup.server) -
                   facts_.CountWorkingLinks(set, set.primary);
  return gain > 0 || (gain == 0 && of_backup < of_primary);
}

}  // namespace paramo
