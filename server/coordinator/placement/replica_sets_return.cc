// What happens when replicas return after a restart: an outdated one does not
// lead (rule 3.18), a conflicting one is kept (rule 3.19), and an offline shard
// continues once its logged data is proven complete (rule 3.20).
#include <algorithm>
#include <utility>

#include "server/coordinator/placement/replica_sets.h"

namespace paramo {
namespace {

// The list is part of every cluster state.
constexpr size_t kUncheckedTakeoversKept = 4;

}  // namespace

// A replica that has run without a restart cannot have gone back.
bool ReplicaSets::IsOutdated(ShardId shard, const Answer& answer) const {
  return answer.unconfirmed && (evidence_.LacksCommitted(shard, answer.end()) ||
                                evidence_.LacksErasure(shard, answer.end()));
}

// A single replica continues with what it has, unless that undoes an erasure.
void ReplicaSets::RemoveOutdated(ShardId shard, Fence& answers) const {
  const bool is_single =
      options_.replicas == 1 && facts_.sets[shard].in_sync.size() == 1;
  std::erase_if(answers, [&](const auto& entry) {
    const Answer& answer = entry.second;
    return IsOutdated(shard, answer) &&
           (!is_single || evidence_.LacksErasure(shard, answer.end()));
  });
}

// `set` has the new primary and term, and still the members that were fenced.
void ReplicaSets::NoteTakeover(ShardId shard, const Fence& answers,
                               ReplicaSet& set) {
  set.outdated.clear();
  const Answer& best = answers.at(ChoosePrimary(answers));
  const auto claimed = claimed_losses_.extract(shard);
  const bool is_outdated = IsOutdated(shard, best);
  if (is_outdated) {
    if (!claimed ||
        evidence_.LacksCommitted(shard, best.end(), claimed.mapped())) {
      losses_.push_back({shard, LossCause::kIncompleteCopy});
    }
    evidence_.ForgetCommitted(shard);
  }
  std::vector<UncheckedTakeover>& takeovers = set.unchecked_takeovers;
  // The shard continues with these records after all.
  std::erase_if(takeovers, [&](const UncheckedTakeover& earlier) {
    return earlier.Omits(best.last_epoch, best.last_lsn);
  });
  const bool has_other_copies =
      !set.learners.empty() ||
      answers.size() < std::max(set.in_sync.size(), facts_.replicas);
  const bool is_unconfirmed = std::ranges::all_of(
      answers, [](const auto& entry) { return entry.second.unconfirmed; });
  if (!is_outdated && !(is_unconfirmed && has_other_copies)) return;
  if (takeovers.size() >= kUncheckedTakeoversKept) {
    takeovers.erase(takeovers.begin());
  }
  takeovers.push_back({set.term, best.last_lsn});
}

void ReplicaSets::OnConflict(const ReplicaNews& news) {
  ReplicaSet set = facts_.sets[news.shard];
  const uint32_t server = news.from.server;
  if (set.fencing || news.committed.history != set.history ||
      server == set.primary || set.conflicting.contains(server)) {
    return;
  }
  // An in-sync replica that never restarted and has no record of this term has
  // kept the primary from committing any. So only the primary is outdated.
  if (Names(set.in_sync, news.from) && !news.unconfirmed &&
      news.last_epoch < set.term &&
      evidence_.committed()[news.shard].epoch < set.term) {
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
    return IsOutdated(shard, fence->second.at(member));
  }
  const ServerFacts& server = facts_.Of(member.server);
  if (!server.IsUp() ||
      !evidence_.FindEnd(shard, facts_.sets[shard], member.server)) {
    return std::nullopt;
  }
  return !server.damaged.contains(shard) &&
         evidence_.JudgeCopy(shard, facts_, member.server) >
             evidence_.ClaimedLoss(member);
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
