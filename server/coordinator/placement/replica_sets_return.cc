// Carries out the verdicts of JudgeReturn about replicas that return after a
// restart (rules 3.18 to 3.20).
#include <algorithm>
#include <utility>

#include "server/coordinator/placement/replica_sets.h"

namespace paramo {

// `set` has the new primary and term, and still the members that were fenced.
void ReplicaSets::NoteTakeover(ShardId shard, const Takeover& takeover,
                               ReplicaSet& set) {
  for (const ServerLife& member : set.in_sync) {
    const FenceAnswer* answer = fences_.FindAnswer(shard, member);
    if (answer != nullptr && !answer->copy.is_confirmed) {
      NoteReturn(shard, member);
    }
  }
  set.outdated.clear();
  const auto claimed = claimed_losses_.extract(shard);
  if (takeover.has_loss) {
    AcceptLoss(shard, takeover.best(),
               claimed ? std::optional(claimed.mapped()) : std::nullopt);
  }
  takeover.RecordIn(set, facts_.replicas);
}

// The loss that was `recorded` at the server's start may explain the gap.
void ReplicaSets::AcceptLoss(ShardId shard, ReturningCopy copy,
                             std::optional<LossCause> recorded) {
  copy.claimed_loss = recorded;
  if (evidence_.Judge(shard, facts_, copy).verdict ==
      ReturnVerdict::kLeadsWithLoss) {
    losses_.push_back({shard, LossCause::kIncompleteCopy});
  }
  evidence_.ForgetCommitted(shard);
}

void ReplicaSets::OnConflict(const ReplicaNews& news) {
  ReplicaSet set = facts_.sets[news.shard];
  const uint32_t server = news.from.server;
  if (set.fencing || news.committed.history != set.history ||
      server == set.primary || set.conflicting.contains(server)) {
    return;
  }
  const ReturningCopy copy = {.is_in_sync = Names(set.in_sync, news.from),
                              .is_confirmed = !news.unconfirmed,
                              .conflicts = true,
                              .end = {news.last_epoch, news.last_lsn}};
  const ReturnCase& judged = evidence_.Judge(news.shard, facts_, copy);
  judged_[{server, &judged}].insert(news.shard);
  if (judged.verdict == ReturnVerdict::kReplacesPrimary) {
    std::erase(set.in_sync, PrimaryOf(set));
    Put(news.shard, std::move(set));
    return StartFence(news.shard);
  }
  std::erase(set.in_sync, news.from);
  std::erase(set.learners, news.from);
  set.conflicting.insert(server);
  Change(news.shard, std::move(set));
}

// Returns null while the member's position is unknown.
const ReturnCase* ReplicaSets::JudgeMember(ShardId shard,
                                           const ServerLife& member) const {
  if (facts_.IsUp(member)) {
    const FenceAnswer* answer = fences_.FindAnswer(shard, member);
    if (answer == nullptr) return nullptr;
    return &evidence_.Judge(shard, facts_, answer->copy);
  }
  if (!facts_.Of(member.server).IsUp()) return nullptr;
  return evidence_.JudgeFormer(shard, facts_, member.server);
}

void ReplicaSets::NoteReturn(ShardId shard, const ServerLife& member) {
  if (const ReturnCase* judged = JudgeMember(shard, member)) {
    judged_[{member.server, judged}].insert(shard);
  }
}

void ReplicaSets::ReviewOutage(ShardId shard) {
  const ReplicaSet& current = facts_.sets[shard];
  std::set<uint32_t> outdated;
  for (const ServerLife& member : current.in_sync) {
    const ReturnCase* judged = JudgeMember(shard, member);
    if (judged != nullptr ? judged->verdict == ReturnVerdict::kIsOutdated
                          : current.outdated.contains(member.server)) {
      outdated.insert(member.server);
    } else if (facts_.IsUp(member) && !facts_.HasStopped(shard, member)) {
      return;  // the shard is served, or this member will answer its fence
    }
  }
  const std::optional<ShardReturn> plan = evidence_.PlanReturn(shard, facts_);
  const bool returns = plan && plan->cause == LossCause::kCrash && !safe_mode();
  if (!returns && outdated == current.outdated) return;
  for (const ServerLife& member : current.in_sync) NoteReturn(shard, member);
  ReplicaSet set = current;
  set.outdated = std::move(outdated);
  if (returns) {
    // Any other replica of an earlier history would be wiped.
    if (set.in_sync == std::vector{set.base}) set.base = plan->replica;
    set.in_sync = {plan->replica};
    set.learners.clear();
    set.outdated.clear();
    losses_.push_back({shard, LossCause::kCrash});
  }
  Put(shard, std::move(set));
  StartFence(shard);
}

// A new history would make a conflicting copy void.
std::map<ShardId, uint32_t> ReplicaSets::ListRecoverable() const {
  std::map<ShardId, uint32_t> servers;
  if (safe_mode()) return servers;
  for (ShardId shard = 0; shard < facts_.sets.size(); ++shard) {
    if (!Offline(shard) || !facts_.sets[shard].conflicting.empty()) continue;
    if (const auto plan = evidence_.PlanReturn(shard, facts_)) {
      servers[shard] = plan->replica.server;
    }
  }
  return servers;
}

}  // namespace paramo
