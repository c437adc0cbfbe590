#include "server/coordinator/placement/shard_evidence.h"

#include <algorithm>
#include <tuple>
#include <utility>

namespace paramo {

void ShardEvidence::NoteStart(uint32_t server,
                              std::map<uint64_t, LossCause> former) {
  servers_[server] = {.former = std::move(former), .copies = {}};
}

// A copy outside the in-sync set may be from before a loss that an earlier
// release accepted, so it says nothing about what the shard must have.
void ShardEvidence::NoteCopies(uint32_t server,
                               std::map<ShardId, CopyPosition> copies,
                               const std::vector<ReplicaSet>& sets) {
  copies.erase(copies.lower_bound(sets.size()), copies.end());
  for (const auto& [shard, copy] : copies) {
    if (NamesServer(sets[shard].in_sync, server)) {
      NoteCommitted(shard, sets[shard], copy.committed);
    }
  }
  servers_[server].copies = std::move(copies);
}

void ShardEvidence::NoteObservedCopy(uint32_t server, ShardId shard,
                                     const CopyPosition& copy) {
  const auto known = servers_.find(server);
  if (known == servers_.end() || shard >= committed_.size()) return;
  known->second.copies.try_emplace(shard, copy);
}

void ShardEvidence::NoteCommitted(ShardId shard, const ReplicaSet& set,
                                  const CommitPosition& position) {
  if (position.history != set.history) return;
  for (const UncheckedTakeover& takeover : set.unchecked_takeovers) {
    if (takeover.Omits(position.epoch, position.lsn)) return;
  }
  CommitPosition& known = committed_[shard];
  known.history = position.history;
  known.epoch = std::max(known.epoch, position.epoch);
  known.lsn = std::max(known.lsn, position.lsn);
  known.synced_lsn = std::max(known.synced_lsn, position.synced_lsn);
}

const ReturnCase& ShardEvidence::Judge(ShardId shard, const ClusterFacts& facts,
                                       const ReturningCopy& copy) const {
  const ReplicaSet& set = facts.sets[shard];
  const ShardKnowledge known = {
      .term = set.term,
      .committed = committed_[shard],
      .erased = erased_[shard],
      .has_one_replica = facts.replicas == 1 && set.in_sync.size() == 1,
      .takeovers = set.unchecked_takeovers};
  return JudgeReturn(copy, known);
}

const ReturnCase* ShardEvidence::JudgeFormer(ShardId shard,
                                             const ClusterFacts& facts,
                                             uint32_t server) const {
  const ReplicaSet& set = facts.sets[shard];
  const std::optional<ServerLife> former = MemberOf(set, server);
  const std::optional<CopyEnd> end = FindEnd(shard, set, server);
  if (!former || !end) return nullptr;
  return &Judge(shard, facts,
                {.is_in_sync = true,
                 .is_damaged = facts.Of(server).damaged.contains(shard),
                 .claimed_loss = ClaimedLoss(*former),
                 .end = *end});
}

LossCause ShardEvidence::ClaimedLoss(const ServerLife& former) const {
  const auto server = servers_.find(former.server);
  if (server == servers_.end()) return LossCause::kIncompleteCopy;
  const auto proof = server->second.former.find(former.incarnation);
  return proof == server->second.former.end() ? LossCause::kIncompleteCopy
                                              : proof->second;
}

std::optional<CopyEnd> ShardEvidence::FindEnd(ShardId shard,
                                              const ReplicaSet& set,
                                              uint32_t server) const {
  const auto known = servers_.find(server);
  if (known == servers_.end()) return std::nullopt;
  const auto copy = known->second.copies.find(shard);
  if (copy == known->second.copies.end()) return std::nullopt;
  // A base that fails before it logs its no-op still has the earlier history.
  const bool is_unstarted_base = set.in_sync == std::vector{set.base} &&
                                 set.base.server == server &&
                                 committed_[shard].lsn == 0;
  if (copy->second.committed.history != set.history && !is_unstarted_base) {
    return CopyEnd();
  }
  return CopyEnd{copy->second.last_epoch, copy->second.last_lsn};
}

LossCause ShardEvidence::FindWorstLoss(ShardId shard, const ClusterFacts& facts,
                                       uint32_t server) const {
  const ReturnCase* judged = JudgeFormer(shard, facts, server);
  if (judged == nullptr) return LossCause::kIncompleteCopy;
  const ReturnVerdict verdict = judged->verdict;
  if (verdict == ReturnVerdict::kReturns) return LossCause::kCrash;
  return verdict == ReturnVerdict::kIsRecoverable ? LossCause::kUnsyncedWrites
                                                  : LossCause::kIncompleteCopy;
}

// The most advanced log contains all committed records of the other logs, so
// the best proof among the replicas applies to it.
std::optional<ShardReturn> ShardEvidence::PlanReturn(
    ShardId shard, const ClusterFacts& facts) const {
  const ReplicaSet& set = facts.sets[shard];
  ShardReturn plan = {.replica = {}, .cause = LossCause::kIncompleteCopy};
  std::tuple<CopyEnd, bool, bool> best;
  for (const ServerLife& former : set.in_sync) {
    const ServerFacts& server = facts.Of(former.server);
    if (server.IsRetired()) continue;
    const std::optional<CopyEnd> end = FindEnd(shard, set, former.server);
    const ReturnCase* judged = JudgeFormer(shard, facts, former.server);
    if (!server.IsUp() || !end || judged == nullptr ||
        judged->verdict == ReturnVerdict::kWaits) {
      return std::nullopt;
    }
    plan.cause =
        std::min(plan.cause, FindWorstLoss(shard, facts, former.server));
    const std::tuple<CopyEnd, bool, bool> rank = {
        *end, !servers_.at(former.server).copies.at(shard).incomplete,
        former.server == set.primary};
    if (plan.replica.server != 0 && rank <= best) continue;
    plan.replica = facts.LifeOf(former.server);
    best = rank;
  }
  if (plan.cause == LossCause::kIncompleteCopy) return std::nullopt;
  return plan;
}

}  // namespace paramo
