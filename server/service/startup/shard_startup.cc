#include "server/service/startup/shard_startup.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/in_parallel.h"
#include "common/base/log.h"
#include "common/base/resources.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/shard_state.pb.h"
#include "server/service/run_on.h"
#include "server/service/startup/replay_plan.h"
#include "server/service/storage/commit_hints.h"

namespace paramo {
namespace {

bool IsTakenOver(const ShardConfig& config, const ReplicaId& self) {
  return !config.in_sync.empty() &&
         !std::ranges::contains(config.in_sync, self.server,
                                &ReplicaId::server);
}

}  // namespace

ShardStartup::ShardStartup(std::vector<StoredShard> stored, MetaStore& meta,
                           const Clock& clock)
    : stored_(std::move(stored)), meta_(meta), clock_(clock) {}

// Replicas that stopped in an earlier run, or whose rows are lost. They begin
// empty once another replica has taken over. Until then their log is kept: the
// others may be lost too, and the rows may be put back.
absl::Status ShardStartup::FindVoid(const ClusterView& view,
                                    const ReplicaId& self) {
  for (ShardId shard = 0; shard < view.shards.size(); ++shard) {
    PARAMO_ASSIGN_OR_RETURN(const ReplicaIo::Ending ending,
                            ReplicaIo::HowEnded(meta_, shard));
    if (ending == ReplicaIo::Ending::kNone) continue;
    const ShardConfig& config = view.shards[shard].config;
    const bool lost = ending == ReplicaIo::Ending::kRowsLost;
    if (IsTakenOver(config, self)) {
      if (ending != ReplicaIo::Ending::kLeftover) {
        LogInfo("shard %d %s on this server; it begins empty", shard,
                lost ? "was lost" : "had stopped");
      }
      anew_.insert(shard);
    } else if (lost) {
      lost_.insert(shard);
      if (config.in_sync.size() != 1) continue;
      LogError(
          "shard %d is not served: its rows here are lost, and no other "
          "replica is in sync. Stop this server and put its data directory "
          "back from a copy, or start the server of a backup that lagged; when "
          "neither is left, `paramo shard unsafe-promote %d --empty` begins it "
          "without any data",
          shard, shard);
    }
  }
  return absl::OkStatus();
}

absl::Status ShardStartup::WipeVoid(ReplicaIo& io) const {
  for (const ShardId shard : anew_) {
    PARAMO_RETURN_IF_ERROR(io.WipeNow(shard));
  }
  return absl::OkStatus();
}

void ShardStartup::StartReplay(size_t shard_count) {
  replayer_->Start(shard_count, AvailableCpus());
}

void ShardStartup::StopReplay() {
  if (replayer_ != nullptr) replayer_->Stop();
}

bool ShardStartup::SettleLost(ShardId shard, const ShardConfig& config,
                              const ReplicaId& self) {
  if (std::ranges::contains(config.in_sync, self)) {
    lost_.erase(shard);  // an operator has restarted it here
  }
  return IsTakenOver(config, self) && lost_.erase(shard) > 0;
}

absl::Status ShardStartup::Load(const Shards& shards, const ClusterView& view,
                                const ReplicaId& self, ServerLog& log) {
  PARAMO_RETURN_IF_ERROR(FindVoid(view, self));
  const absl::Duration begin = clock_.Now();
  stored_.resize(shards.size());
  std::unique_ptr<LogRecovery> recovery = log.TakeRecovery();
  PARAMO_ASSIGN_OR_RETURN(std::vector<Shard::Stored> logs,
                          PrepareReplay(shards, *recovery, log));
  for (absl::Status& outcome : InParallel(shards.size(), [&](size_t i) {
         return LoadShard(*shards[i], std::move(stored_[i]), *recovery,
                          std::move(logs[i]));
       })) {
    PARAMO_RETURN_IF_ERROR(std::move(outcome));
  }
  stored_.clear();
  // One example is enough: a lost segment damages every shard in the same way.
  for (const ShardId id : recovery->shards()) {
    const absl::Status& damage = recovery->Shard(id).damage;
    if (damage.ok()) continue;
    LogError("%s", ToString(damage));
    break;
  }
  if (recovery->records() > 0) {
    LogInfo("read the log: %d records, %d bytes, in %s", recovery->records(),
            recovery->bytes(), absl::FormatDuration(clock_.Now() - begin));
  }
  return absl::OkStatus();
}

// Creates the replayer. Returns the fields of Shard::Stored that concern the
// log's records, by shard.
absl::StatusOr<std::vector<Shard::Stored>> ShardStartup::PrepareReplay(
    const Shards& shards, const LogRecovery& recovery, ServerLog& log) {
  std::set<ShardId> skipped = anew_;
  skipped.insert(lost_.begin(), lost_.end());
  const std::vector<const v1::ShardState*> states = StoredStates();
  PARAMO_ASSIGN_OR_RETURN(const CommitHints hints, LoadCommitHints(meta_));
  PARAMO_ASSIGN_OR_RETURN(CommitHints notes, LoadIncompleteNotes(meta_));
  PARAMO_ASSIGN_OR_RETURN(const std::set<ShardId> incomplete,
                          FindIncompleteShards(recovery, states));
  PARAMO_ASSIGN_OR_RETURN(
      std::vector<ShardReplayPlan> plans,
      PlanReplay(recovery, states, hints, skipped, *progress_));
  replayer_ = std::make_unique<LogReplayer>(
      *progress_, [&log](const absl::Status& why) { log.OnLogFailed(why); });
  std::vector<Shard::Stored> logs(shards.size());
  CommitHints new_notes;
  for (ShardId id = 0; id < shards.size(); ++id) {
    ShardReplayPlan& plan = plans[id];
    if (plan.streams() && incomplete.contains(id)) {
      notes[id] = new_notes[id] = plan.committed;
    }
    if (notes.contains(id)) {
      noted_.insert(id);
      logs[id].incomplete =
          !skipped.contains(id) && plan.stored_lsn <= notes[id].lsn;
    }
    if (plan.streams()) {
      logs[id].replay = replayer_->Add(*shards[id], std::move(plan));
    } else {
      logs[id].log = std::move(plan.tail);
    }
  }
  PARAMO_RETURN_IF_ERROR(SaveIncompleteNotes(meta_, new_notes));
  replayer_->Open(recovery);
  return logs;
}

absl::Status ShardStartup::LoadShard(Shard& shard, StoredShard read,
                                     const LogRecovery& recovery,
                                     Shard::Stored stored) const {
  const bool anew = anew_.contains(shard.id());
  const bool lost = lost_.contains(shard.id());
  if (anew || lost) read = {};
  const absl::Status damage =
      anew || lost ? absl::OkStatus() : recovery.DamageOf(shard.id());
  const LogShardRecords& records = recovery.Shard(shard.id());
  stored.rows_lost = lost;
  stored.log_damaged = lost || !damage.ok();
  if (!anew && !lost) {
    const bool untrusted = damage_.Has(StartupDamage::Kind::kRows, shard.id());
    stored.incomplete |= untrusted;
    // The log may not continue from the rows.
    stored.log_damaged |=
        !stored.replay &&
        (untrusted || damage_.Has(StartupDamage::Kind::kLog, shard.id()));
  }
  stored.state = read.state.get();
  stored.tables = std::move(read.tables);
  PARAMO_ASSIGN_OR_RETURN(stored.promise,
                          ReplicaIo::LoadPromise(meta_, shard.id()));
  const Lsn lsn = read.state ? read.state->lsn() : 0;
  // A log that ends below what is stored cannot be appended to either.
  if (records.last_lsn < (stored.log.empty() ? lsn : stored.log.back().lsn())) {
    stored.log_damaged = true;
  }
  absl::Status loaded;
  RunOn(shard, [&] { loaded = shard.Restore(std::move(stored)); });
  return Annotate(loaded, absl::StrCat("loading shard ", shard.id()));
}

std::vector<const v1::ShardState*> ShardStartup::StoredStates() const {
  std::vector<const v1::ShardState*> states;
  states.reserve(stored_.size());
  for (const StoredShard& shard : stored_) states.push_back(shard.state.get());
  return states;
}

absl::flat_hash_map<ShardId, Lsn> ShardStartup::StoredLsns() const {
  absl::flat_hash_map<ShardId, Lsn> lsns;
  for (ShardId shard = 0; shard < stored_.size(); ++shard) {
    if (stored_[shard].state) lsns[shard] = stored_[shard].state->lsn();
  }
  return lsns;
}

bool ShardStartup::LogHoldsEverything() const {
  absl::StatusOr<v1::ClusterState> last = LastClusterState(meta_);
  if (!last.ok()) return false;
  for (const v1::Table& table : last->tables()) {
    if (table.spec().durability() == v1::DURABILITY_REPLICATED) return false;
  }
  return true;
}

bool ShardStartup::IsLoggedInFull(const LogRecovery& recovery) const {
  const auto incomplete = FindIncompleteShards(recovery, StoredStates());
  return incomplete.ok() && incomplete->empty();
}

}  // namespace paramo
