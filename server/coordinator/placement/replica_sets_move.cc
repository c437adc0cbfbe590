// Orderly moves: what changes hands while everybody is well.
//
// A transfer is one change of configuration, without a fence. Until the
// successor has promised the new term it acknowledges records of the old one,
// and has them; from then on nothing of the old term can be committed, because
// that takes the successor's acknowledgement. So its log has all that is
// committed, and its takeover goes on as after a fence.
#include <algorithm>
#include <tuple>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/status.h"
#include "server/coordinator/placement/replica_sets.h"

namespace paramo {

absl::Status ReplicaSets::CheckExists(ShardId shard) const {
  if (shard < facts_.sets.size()) return absl::OkStatus();
  return absl::NotFoundError(absl::StrCat("there is no shard ", shard,
                                          "; the cluster has ",
                                          facts_.sets.size(), ", from 0 on"));
}

absl::Status ReplicaSets::Transfer(ShardId shard, uint32_t server) {
  PARAMO_RETURN_IF_ERROR(CheckExists(shard));
  const ReplicaSet& set = facts_.sets[shard];
  if (set.epoch == 0 || set.fencing) {
    return absl::FailedPreconditionError(absl::StrCat(
        "shard ", shard, " has no primary at the moment; try again"));
  }
  if (set.primary == server) return absl::OkStatus();
  if (options_.transfer_lagging && !set.learners.empty()) {
    HandOver(shard, set.learners[0]);
    return absl::OkStatus();
  }
  const std::optional<ServerLife> successor = MemberOf(set, server);
  if (!successor) {
    return absl::FailedPreconditionError(absl::StrCat(
        "server ", server, " has no replica of shard ", shard,
        " that is in sync; `paramo shard describe ", shard, "` says who has"));
  }
  if (!facts_.IsUseful(shard, *successor) || IsStopping(*successor) ||
      facts_.progress.IsSick(server)) {
    return absl::FailedPreconditionError(
        absl::StrCat("the replica of shard ", shard, " on server ", server,
                     " is down, out of reach, sick, drained or has stopped; "
                     "choose another"));
  }
  HandOver(shard, *successor);
  rebalancer_.OnOperatorTransfer();
  handover_turns().NotePlannedChange();
  return absl::OkStatus();
}

void ReplicaSets::HandOver(ShardId shard, const ServerLife& successor) {
  ReplicaSet set = facts_.sets[shard];
  set.primary = successor.server;
  set.term = set.epoch + 1;
  if (options_.transfer_lagging) {
    std::erase(set.learners, successor);
    set.in_sync = {successor};
  }
  Change(shard, std::move(set));
}

// Rule 3.13. The new term makes the primary forget what the damaged replica has
// acknowledged, which allows that replica to delete its data.
void ReplicaSets::Repair(ShardId shard, const ServerLife& damaged) {
  if (safe_mode() || !facts_.IsUp(damaged)) return;
  ReplicaSet set = facts_.sets[shard];
  if (std::erase(set.in_sync, damaged) > 0) set.learners.push_back(damaged);
  if (!Names(set.learners, damaged)) return;
  const std::optional<ServerLife> intact = ChooseIntact(shard, set);
  if (!intact) return;  // a damaged replica still serves its other rows
  if (IsFaultPointHeld("coordinator.repair.step")) return;  // it reports again
  set.primary = intact->server;
  set.term = set.epoch + 1;
  Change(shard, std::move(set));
}

// The primary if it is intact, or else the backup that leads fewest shards.
std::optional<ServerLife> ReplicaSets::ChooseIntact(
    ShardId shard, const ReplicaSet& set) const {
  const auto rank = [&](const ServerLife& life) {
    return std::tuple(life.server != set.primary, IsDrained(life),
                      facts_.counts.Led(life.server));
  };
  std::optional<ServerLife> best;
  for (const ServerLife& life : set.in_sync) {
    if (!Answers(life) || facts_.HasStopped(shard, life) || IsStopping(life) ||
        facts_.servers.at(life.server).damaged.contains(shard)) {
      continue;
    }
    if (!best || rank(life) < rank(*best)) best = life;
  }
  return best;
}

void ReplicaSets::SetDrained(uint32_t server, bool drained) {
  facts_.servers[server].drained = drained;
}

void ReplicaSets::SetStopping(uint32_t server,
                              const std::set<ShardId>& reserved) {
  facts_.servers[server].stopping = true;
  graces().OnStopping(server, reserved, facts_);
  handover_turns().NotePlannedChange();
}

// To the member that leads fewest. Where all others are missing or behind, this
// waits for a learner to join. A drain also waits for running snapshots.
void ReplicaSets::ReplaceLeavingPrimary(ShardId shard) {
  const ReplicaSet& set = facts_.sets[shard];
  if (set.fencing) return;
  const std::optional<ServerLife> primary = PrimaryOf(set);
  if (!primary || !(IsDrained(*primary) || IsStopping(*primary))) return;
  std::optional<ServerLife> successor;
  for (const ServerLife& life : set.in_sync) {
    if (!facts_.IsUseful(shard, life) || IsStopping(life) ||
        facts_.progress.IsSick(life.server)) {
      continue;
    }
    if (!successor ||
        facts_.counts.Led(life.server) < facts_.counts.Led(successor->server)) {
      successor = life;
    }
  }
  if (!successor) return;
  if (IsStopping(*primary) || facts_.Of(primary->server).IsFull()) {
    handover_turns().NotePlannedChange();
  } else if (!handover_turns().RequestHandover()) {
    return;
  }
  HandOver(shard, *successor);
}

// The primary itself asks for this, so it rests on no suspicion (rule 3.9).
void ReplicaSets::HandOverInSafeMode() {
  for (ShardId shard = 0; shard < facts_.sets.size(); ++shard) {
    const std::optional<ServerLife> primary = PrimaryOf(facts_.sets[shard]);
    if (primary && facts_.IsUp(*primary) && IsStopping(*primary)) {
      ReplaceLeavingPrimary(shard);
    }
  }
}

}  // namespace paramo
