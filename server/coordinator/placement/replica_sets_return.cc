// Carries out the verdicts of JudgeReturn about replicas that return after a
// restart (rules 3.18 to 3.20).
#include <algorithm>
#include <utility>

#include "server/coordinator/placement/replica_sets.h"

namespace paramo {
namespace {

// The list is part of every cluster state.
constexpr size_t kUncheckedTakeoversKept = 8;

// A server that keeps restarting alone must not displace the takeover that
// protects an absent replica, so only an `is_vital` one displaces an unproven.
void AddTakeover(const UncheckedTakeover& takeover, bool is_vital,
                 std::vector<UncheckedTakeover>& takeovers) {
  if (takeovers.size() >= kUncheckedTakeoversKept) {
    const auto proven =
        std::ranges::find(takeovers, false, &UncheckedTakeover::is_unproven);
    if (proven == takeovers.end() && !is_vital) return;
    takeovers.erase(proven == takeovers.end() ? takeovers.begin() : proven);
  }
  takeovers.push_back(takeover);
}

}  // namespace

ReturnVerdict ReplicaSets::Judge(ShardId shard, const Answer& answer) const {
  return evidence_.Judge(shard, facts_, answer.copy());
}

void ReplicaSets::RemoveOutdated(ShardId shard, Fence& answers) const {
  std::erase_if(answers, [&](const auto& entry) {
    return Judge(shard, entry.second) == ReturnVerdict::kIsOutdated;
  });
}

// The best log has all committed records of the others, and so their proof.
bool ReplicaSets::HasProof(ShardId shard, const Fence& answers) const {
  return std::ranges::any_of(answers, [&](const auto& entry) {
    return Judge(shard, entry.second) == ReturnVerdict::kLeads;
  });
}

// Hosts return one by one after a power loss. Without the wait, each of them
// that had a push in flight would have a conflicting copy.
bool ReplicaSets::AwaitsAbsentProof(ShardId shard, const Fence& answers) const {
  const auto is_down = [&](const ServerLife& member) {
    const ServerFacts& server = facts_.Of(member.server);
    return !server.incarnation && !server.IsRetired();
  };
  return std::ranges::any_of(facts_.sets[shard].in_sync, is_down) &&
         !HasProof(shard, answers);
}

// `set` has the new primary and term, and still the members that were fenced.
void ReplicaSets::NoteTakeover(ShardId shard, const Fence& answers,
                               ReplicaSet& set) {
  set.outdated.clear();
  const Answer& best = answers.at(ChoosePrimary(answers));
  const bool has_loss = Judge(shard, best) == ReturnVerdict::kLeadsWithLoss;
  const bool is_unproven = !HasProof(shard, answers);
  const auto claimed = claimed_losses_.extract(shard);
  if (has_loss) {
    AcceptLoss(shard, best,
               claimed ? std::optional(claimed.mapped()) : std::nullopt);
  }
  // The shard continues with these records after all.
  std::erase_if(set.unchecked_takeovers, [&](const UncheckedTakeover& earlier) {
    return earlier.Omits(best.last_epoch, best.last_lsn);
  });
  const bool leaves_member = answers.size() < set.in_sync.size();
  const bool has_other_copies = leaves_member || !set.learners.empty() ||
                                answers.size() < facts_.replicas;
  const bool is_unconfirmed = std::ranges::all_of(
      answers, [](const auto& entry) { return entry.second.unconfirmed; });
  if (!has_loss && !(is_unconfirmed && has_other_copies)) return;
  AddTakeover({.term = set.term,
               .lsn = best.last_lsn,
               .last_epoch = best.last_epoch,
               .is_unproven = is_unproven},
              /*is_vital=*/has_loss || (is_unproven && leaves_member),
              set.unchecked_takeovers);
}

// The loss that was `recorded` at the server's start may explain the gap.
void ReplicaSets::AcceptLoss(ShardId shard, const Answer& answer,
                             std::optional<LossCause> recorded) {
  ReturningCopy copy = answer.copy();
  copy.claimed_loss = recorded;
  if (evidence_.Judge(shard, facts_, copy) == ReturnVerdict::kLeadsWithLoss) {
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
  if (evidence_.Judge(news.shard, facts_, copy) ==
      ReturnVerdict::kReplacesPrimary) {
    std::erase(set.in_sync, PrimaryOf(set));
    Put(news.shard, std::move(set));
    return StartFence(news.shard);
  }
  std::erase(set.in_sync, news.from);
  std::erase(set.learners, news.from);
  set.conflicting.insert(server);
  Change(news.shard, std::move(set));
}

// Returns nothing while the member's position is unknown.
std::optional<bool> ReplicaSets::IsBackOutdated(
    ShardId shard, const ServerLife& member) const {
  if (facts_.IsUp(member)) {
    const auto fence = fences_.find(shard);
    if (fence == fences_.end() || !fence->second.contains(member)) {
      return std::nullopt;
    }
    return Judge(shard, fence->second.at(member)) == ReturnVerdict::kIsOutdated;
  }
  if (!facts_.Of(member.server).IsUp()) return std::nullopt;
  const auto verdict = evidence_.JudgeFormer(shard, facts_, member.server);
  if (!verdict) return std::nullopt;
  return verdict == ReturnVerdict::kIsOutdated;
}

void ReplicaSets::ReviewOutage(ShardId shard) {
  const ReplicaSet& current = facts_.sets[shard];
  std::set<uint32_t> outdated;
  for (const ServerLife& member : current.in_sync) {
    if (IsBackOutdated(shard, member)
            .value_or(current.outdated.contains(member.server))) {
      outdated.insert(member.server);
    } else if (facts_.IsUp(member) && !facts_.HasStopped(shard, member)) {
      return;  // the shard is served, or this member will answer its fence
    }
  }
  const std::optional<ShardReturn> plan = evidence_.PlanReturn(shard, facts_);
  const bool returns = plan && plan->cause == LossCause::kCrash && !safe_mode();
  if (!returns && outdated == current.outdated) return;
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
