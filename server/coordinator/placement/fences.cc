#include "server/coordinator/placement/fences.h"

#include <algorithm>
#include <tuple>
#include <utility>

namespace paramo {
namespace {

// A fence that only sick or restarted servers have answered waits this many
// times as long for the others, which makes ten failure timeouts.
constexpr int kSickAnswerFactor = 30;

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

bool HaveAllAnswered(ShardId shard, const FenceAnswers& answers,
                     const ClusterFacts& facts) {
  return std::ranges::all_of(
      facts.sets[shard].in_sync, [&](const ServerLife& life) {
        return answers.contains(life) || !facts.IsUp(life) ||
               facts.HasStopped(shard, life);
      });
}

bool HasAbsentMember(const ReplicaSet& set, const ClusterFacts& facts) {
  return std::ranges::any_of(set.in_sync, [&](const ServerLife& member) {
    const ServerFacts& server = facts.Of(member.server);
    return !server.incarnation && !server.IsRetired();
  });
}

// The one that has most; of equals, one that is up, is well, stays and leads
// fewest shards.
ServerLife ChooseNewPrimary(const FenceAnswers& answers,
                            const ClusterFacts& facts) {
  const auto rank = [&](const FenceAnswers::value_type& entry) {
    const ServerLife& life = entry.first;
    const ServerFacts& server = facts.Of(life.server);
    return std::make_tuple(entry.second.copy.end, facts.IsUp(life),
                           !facts.progress.IsOnProbation(life.server),
                           !server.drained && !server.stopping,
                           -facts.counts.Led(life.server));
  };
  return std::ranges::max_element(answers, {}, rank)->first;
}

}  // namespace

void Takeover::RecordIn(ReplicaSet& set, size_t replicas) const {
  const CopyEnd end = best().end;
  // The shard continues with these records after all.
  std::erase_if(set.unchecked_takeovers, [&](const UncheckedTakeover& earlier) {
    return earlier.Omits(end.epoch, end.lsn);
  });
  const bool leaves_member = members.size() < set.in_sync.size();
  const bool has_other_copies =
      leaves_member || !set.learners.empty() || members.size() < replicas;
  const bool is_unconfirmed = std::ranges::none_of(
      members,
      [](const auto& entry) { return entry.second.copy.is_confirmed; });
  if (!has_loss && !(is_unconfirmed && has_other_copies)) return;
  AddTakeover({.term = set.term,
               .lsn = end.lsn,
               .last_epoch = end.epoch,
               .is_unproven = !is_proven},
              /*is_vital=*/has_loss || (!is_proven && leaves_member),
              set.unchecked_takeovers);
}

void Fences::NoteAnswer(ShardId shard, const ServerLife& from,
                        const ReturningCopy& copy, absl::Duration now) {
  const auto [answer, is_first] = answers_[shard].try_emplace(from);
  if (is_first) answer->second.at = now;
  answer->second.copy = copy;
}

void Fences::ForgetAnswersOf(const ServerLife& life) {
  for (auto& [shard, answers] : answers_) answers.erase(life);
}

std::vector<ShardId> Fences::ListShards() const {
  std::vector<ShardId> shards;
  shards.reserve(answers_.size());
  for (const auto& [shard, answers] : answers_) shards.push_back(shard);
  return shards;
}

const FenceAnswer* Fences::FindAnswer(ShardId shard,
                                      const ServerLife& from) const {
  const auto fence = answers_.find(shard);
  if (fence == answers_.end()) return nullptr;
  const auto answer = fence->second.find(from);
  return answer == fence->second.end() ? nullptr : &answer->second;
}

// A suspect leads only where nobody else is left to answer; and it is not in
// sync beside one who is, or the new primary would wait for it.
std::optional<Takeover> Fences::Decide(ShardId shard, const ClusterFacts& facts,
                                       const ShardEvidence& evidence,
                                       absl::Duration now) const {
  const ReplicaSet& set = facts.sets[shard];
  const auto judge = [&](const FenceAnswer& answer) {
    return evidence.Judge(shard, facts, answer.copy).verdict;
  };
  FenceAnswers answers = answers_.at(shard);
  if (facts.CountLive(shard, set) > 0) {
    std::erase_if(answers,
                  [&](const auto& entry) { return !facts.IsUp(entry.first); });
  }
  const bool is_complete = HaveAllAnswered(shard, answers, facts);
  std::erase_if(answers, [&](const auto& entry) {
    return judge(entry.second) == ReturnVerdict::kIsOutdated;
  });
  if (answers.empty()) return std::nullopt;
  // The best log has all committed records of the others, and so their proof.
  const bool is_proven = std::ranges::any_of(answers, [&](const auto& entry) {
    return judge(entry.second) == ReturnVerdict::kLeads;
  });
  // Hosts return one by one after a power loss. Without the wait, each of them
  // that had a push in flight would have a conflicting copy.
  const bool awaits_proof = !is_proven && HasAbsentMember(set, facts);
  if ((!is_complete || awaits_proof) && now < ComputeDeadline(answers, facts)) {
    return std::nullopt;
  }
  const ServerLife primary = ChooseNewPrimary(answers, facts);
  const bool has_loss =
      judge(answers.at(primary)) == ReturnVerdict::kLeadsWithLoss;
  return Takeover{.primary = primary,
                  .members = std::move(answers),
                  .has_loss = has_loss,
                  .is_proven = is_proven};
}

absl::Duration Fences::ComputeDeadline(const FenceAnswers& answers,
                                       const ClusterFacts& facts) const {
  absl::Duration first = absl::InfiniteDuration();
  bool is_in_doubt = true;
  for (const auto& [life, answer] : answers) {
    first = std::min(first, answer.at);
    if (answer.copy.is_confirmed && !facts.progress.IsSick(life.server)) {
      is_in_doubt = false;
    }
  }
  return first + wait_ * (is_in_doubt ? kSickAnswerFactor : 1);
}

}  // namespace paramo
