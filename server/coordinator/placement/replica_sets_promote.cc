// What an operator may decide when nobody is left who has everything: with
// which copy a shard goes on, or that it begins empty. The only change of a
// shard that may lose what was acknowledged, so it begins another history:
// nobody can take the records of one for those of the other, and no session of
// the old one goes on (rule 3.10).
#include <tuple>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "server/coordinator/placement/replica_sets.h"

namespace paramo {

absl::Status ReplicaSets::PromoteUnsafely(ShardId shard, uint32_t server,
                                          SessionId ended_sessions) {
  PARAMO_RETURN_IF_ERROR(CheckPromotion(shard, server));
  ReplicaSet set = facts_.sets[shard];
  const std::optional<ServerLife> chosen =
      server != 0 ? ServerLife{server, *facts_.servers.at(server).incarnation}
                  : ChooseEmptiest(shard);
  if (!chosen || facts_.HasStopped(shard, *chosen)) {
    return absl::FailedPreconditionError(absl::StrCat(
        "shard ", shard, " cannot begin on ",
        server == 0 ? "any server: none is up, well and not drained"
                    : absl::StrCat("server ", server,
                                   ", where its replica has stopped: start "
                                   "that server again, or choose another")));
  }
  losses_.push_back(
      {.shard = shard,
       .cause = set.conflicting.empty()
                    ? evidence_.FindWorstLoss(shard, facts_, server)
                    : LossCause::kIncompleteCopy,
       .unchecked_end =
           evidence_.FindEnd(shard, set, server).value_or(CopyEnd()),
       .is_empty = server == 0});
  evidence_.ForgetCommitted(shard);
  claimed_losses_.erase(shard);
  set.outdated.clear();
  set.conflicting.clear();
  set.unchecked_takeovers.clear();
  // One that nobody has: histories are named by where they begin.
  set.history = Mix64(Mix64(set.history + shard) + set.epoch) | 1;
  set.base = server != 0 ? *chosen : ServerLife{};
  set.ended_sessions = ended_sessions;
  set.primary = chosen->server;
  set.fencing = false;
  set.term = set.epoch + 1;
  set.in_sync = {*chosen};
  set.learners.clear();
  fences_.End(shard);
  Change(shard, std::move(set));
  return absl::OkStatus();
}

std::optional<ServerLife> ReplicaSets::ChooseEmptiest(ShardId shard) const {
  const auto rank = [&](uint32_t id) {
    return std::tuple(facts_.Of(id).IsFull(), facts_.progress.IsOnProbation(id),
                      !rebalancer_.planner().IsPlanned(shard, id),
                      facts_.counts.Held(id));
  };
  std::optional<ServerLife> best;
  for (const auto& [id, server] : facts_.servers) {
    if (!facts_.CanReceive(shard, /*set=*/{}, id)) continue;
    if (!best || rank(id) < rank(best->server)) best = facts_.LifeOf(id);
  }
  return best;
}

absl::Status ReplicaSets::CheckPromotion(ShardId shard, uint32_t server) const {
  PARAMO_RETURN_IF_ERROR(CheckExists(shard));
  if (facts_.sets[shard].epoch == 0) {
    return absl::FailedPreconditionError(
        absl::StrCat("shard ", shard, " has not been placed yet"));
  }
  const ReplicaSet& set = facts_.sets[shard];
  const std::optional<ServerLife> member = MemberOf(set, server);
  const bool ends_conflict =
      !set.conflicting.empty() && (member || set.conflicting.contains(server));
  for (const ServerLife& life : set.in_sync) {
    if (ends_conflict || !facts_.IsLive(shard, life)) continue;
    return absl::FailedPreconditionError(absl::StrCat(
        "shard ", shard, " is served, or will be by itself: server ",
        life.server, ", which has everything, is up; nothing need be lost"));
  }
  if (server == 0) return absl::OkStatus();
  const auto known = facts_.servers.find(server);
  if (known == facts_.servers.end()) {
    return absl::NotFoundError(absl::StrCat(
        "there is no server ", server, "; `paramo server list` shows them"));
  }
  if (known->second.incarnation) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      "server ", server, " is down: start it, then say this again"));
}

}  // namespace paramo
