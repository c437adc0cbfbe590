#include "server/service/shard_host.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/cleanup/cleanup.h"
#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/in_parallel.h"
#include "common/base/log.h"
#include "common/base/resources.h"
#include "common/base/status.h"
#include "common/base/together.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/shard_state.pb.h"
#include "server/service/run_on.h"
#include "server/service/ticks/shard_turns.h"

namespace paramo {
namespace {

// Applying this many rows costs about as much as another visit to their shard,
// on another thread and out of the cache.
constexpr size_t kSmallRoundRows = 64;

constexpr absl::Duration kDropAgainAfter = absl::Seconds(10);

bool IsTakenOver(const ShardConfig& config, const ReplicaId& self) {
  return !config.in_sync.empty() &&
         std::ranges::count(config.in_sync, self.server, &ReplicaId::server) ==
             0;
}

bool NamesServer(const ShardConfig& config, uint32_t server) {
  return std::ranges::count(config.in_sync, server, &ReplicaId::server) > 0 ||
         std::ranges::count(config.learners, server, &ReplicaId::server) > 0;
}

bool IsUnused(Shard& shard) {
  bool is_unused = false;
  RunOn(shard, [&] {
    is_unused = shard.replica().last() == 0 && !shard.replaying() &&
                shard.replica().role() == Role::kNone;
  });
  return is_unused;
}

}  // namespace

ShardHost::ShardHost(RowStore& rows, std::vector<StoredShard> stored,
                     MetaStore& meta, const Clock& clock,
                     ShardCounters& counters, std::function<void()> on_in_force)
    : rows_(rows),
      stored_(std::move(stored)),
      meta_(meta),
      clock_(clock),
      counters_(counters),
      on_in_force_(std::move(on_in_force)) {
  ticking_ = std::thread([this] { Tick(); });
}

ShardHost::~ShardHost() {
  StopBackgroundWork();
  {
    MutexLock lock(mu_);
    stopping_ = true;
    wake_.NotifyAll();
  }
  ticking_.join();
}

absl::Status ShardHost::Apply(std::shared_ptr<const ClusterView> view,
                              const ReplicaId& self) {
  if (shards().empty()) {
    PARAMO_RETURN_IF_ERROR(MakeShards(*view, self));
  }
  if (view->shards.size() != shards().size()) {
    return absl::FailedPreconditionError(
        absl::StrCat("the cluster state has ", view->shards.size(),
                     " shards, this server ", shards().size(),
                     ": their number never changes; is this another "
                     "cluster?"));
  }
  watch_.NoteApplyStep();
  const absl::Cleanup applied = [this] { watch_.NoteApplyStep(); };
  startup_damage_.Settle(*view, self);
  NotePeers(*view->state);
  session_lease_ms_.store(absl::ToInt64Milliseconds(view->session_lease),
                          std::memory_order_relaxed);
  has_unlogged_table_.store(
      std::any_of(view->tables.begin(), view->tables.end(),
                  [](const auto& table) {
                    return table.second->durability == Durability::kMemory;
                  }),
      std::memory_order_relaxed);
  for (Shard* shard : shards()) {
    const ShardConfig& config = view->shards[shard->id()].config;
    if (std::ranges::count(config.in_sync, self) > 0) {
      lost_.erase(shard->id());  // an operator has restarted it here
    }
    if (NamesServer(config, self.server)) used_.Add(shard);
    const bool wipes =
        IsTakenOver(config, self) && lost_.erase(shard->id()) > 0;
    RunOn(*shard, [&] {
      if (wipes) shard->OnVoid();
      shard->ApplyView(view);
    });
  }
  if (leftovers_ != nullptr) leftovers_->SetState(view->state);
  {
    MutexLock lock(mu_);
    has_new_view_ = true;
    wake_.NotifyAll();
  }
  MutexLock lock(last_state_mu_);
  return NoteVanishedTables(std::move(view));
}

void ShardHost::NotePeers(const v1::ClusterState& state) {
  for (const v1::Server& server : state.servers()) {
    const bool up = server.status() == v1::SERVER_STATUS_UP;
    peer_signs_.SetAlive(server.id(), up && !server.out_of_reach());
    peer_signs_.SetStopped(server.id(), !up && server.stopping());
    peer_signs_.SetSick(server.id(),
                        server.sickness() == v1::SICKNESS_STALLED ||
                            server.sickness() == v1::SICKNESS_ISOLATED);
  }
  if (!state.has_failure_detection()) return;
  peer_signs_.SetTimeouts({state.failure_detection().failure_timeout_ms(),
                           state.failure_detection().stall_timeout_ms()});
}

absl::Status ShardHost::MakeShards(const ClusterView& view,
                                   const ReplicaId& self) {
  std::vector<std::unique_ptr<Shard>> shards;
  std::vector<Shard*> pointers;
  for (ShardId id = 0; id < view.shards.size(); ++id) {
    Shard::Options options;
    options.id = id;
    options.shard_count = static_cast<uint32_t>(view.shards.size());
    options.self = self;
    options.clock = &clock_;
    options.calendar = &calendar_;
    options.counters = &counters_;
    options.parked = &parked_;
    options.rounds = &round_board_;
    ports_.push_back(std::make_unique<ReplicaPort>(world_, *log_, id));
    options.port = ports_.back().get();
    options.store = &rows_;
    options.round_memory = round_memory_;
    options.row_memory = row_memory_;
    options.peer_signs = &peer_signs_;
    options.log_everything = log_->log().keeps_all();
    options.small_round_rows = kSmallRoundRows;
    shards.push_back(std::make_unique<Shard>(options));
    pointers.push_back(shards.back().get());
  }
  PARAMO_RETURN_IF_ERROR(FindVoid(view, self));
  PARAMO_RETURN_IF_ERROR(LoadAll(shards));
  std::vector<Shard*> with_data = pointers;
  std::erase_if(with_data, [this](Shard* shard) {
    return !lost_.contains(shard->id()) && IsUnused(*shard);
  });
  schedule_.emplace(shards.size());
  watch_.SetShardCount(shards.size());
  copy_sizes_.SetShardCount(shards.size());
  log_->Start(pointers);
  PARAMO_RETURN_IF_ERROR(MakeAnew());
  io_->Start(pointers);
  replayer_->Start(shards.size(), AvailableCpus());
  hint_writer_ = std::make_unique<CommitHintWriter>(
      meta_, log_->log(), pointers, used_, noted_);
  leftovers_ = std::make_unique<LeftoverCopies>(used_, confirmation_,
                                                self.server, clock_);
  shards_ = std::move(shards);
  pointers_ = std::move(pointers);
  // Other threads use the shards from here on.
  listed_.store(&pointers_, std::memory_order_release);
  for (Shard* shard : with_data) used_.Add(shard);
  return absl::OkStatus();
}

// ---- Loading ----------------------------------------------------------------

// Replicas that stopped in an earlier run, or whose rows are lost. They begin
// empty once another replica has taken over. Until then their log is kept: the
// others may be lost too, and the rows may be put back.
absl::Status ShardHost::FindVoid(const ClusterView& view,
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

absl::Status ShardHost::MakeAnew() {
  for (const ShardId shard : anew_) {
    PARAMO_RETURN_IF_ERROR(io_->WipeNow(shard));
  }
  return absl::OkStatus();
}

// All shards, several at a time: what the store had, then the log behind it.
absl::Status ShardHost::LoadAll(
    const std::vector<std::unique_ptr<Shard>>& shards) {
  const absl::Duration begin = clock_.Now();
  stored_.resize(shards.size());
  std::unique_ptr<LogRecovery> recovery = log_->TakeRecovery();
  PARAMO_ASSIGN_OR_RETURN(std::vector<Shard::Stored> logs,
                          PrepareReplay(shards, *recovery));
  for (absl::Status& outcome : InParallel(shards.size(), [&](size_t i) {
         return Load(*shards[i], std::move(stored_[i]), *recovery,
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
absl::StatusOr<std::vector<Shard::Stored>> ShardHost::PrepareReplay(
    const std::vector<std::unique_ptr<Shard>>& shards,
    const LogRecovery& recovery) {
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
      *progress_, [this](const absl::Status& why) { log_->OnLogFailed(why); });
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

absl::Status ShardHost::Load(Shard& shard, StoredShard read,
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
    const bool untrusted =
        startup_damage_.Has(StartupDamage::Kind::kRows, shard.id());
    stored.incomplete |= untrusted;
    // The log may not continue from the rows.
    stored.log_damaged |=
        !stored.replay &&
        (untrusted ||
         startup_damage_.Has(StartupDamage::Kind::kLog, shard.id()));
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

std::vector<const v1::ShardState*> ShardHost::StoredStates() const {
  std::vector<const v1::ShardState*> states;
  states.reserve(stored_.size());
  for (const StoredShard& shard : stored_) states.push_back(shard.state.get());
  return states;
}

absl::flat_hash_map<ShardId, Lsn> ShardHost::StoredLsns() const {
  absl::flat_hash_map<ShardId, Lsn> lsns;
  for (ShardId shard = 0; shard < stored_.size(); ++shard) {
    if (stored_[shard].state) lsns[shard] = stored_[shard].state->lsn();
  }
  return lsns;
}

Damage ShardHost::Stopped() const {
  MutexLock lock(stopped_mu_);
  if (stopped_.empty()) return {};
  return {stopped_,
          "a replica has stopped; read the cause in the server's log, and "
          "restart the server to repair it"};
}

bool ShardHost::LogHoldsEverything() const {
  absl::StatusOr<v1::ClusterState> last = LastClusterState(meta_);
  if (!last.ok()) return false;
  for (const v1::Table& table : last->tables()) {
    if (table.spec().durability() == v1::DURABILITY_REPLICATED) return false;
  }
  return true;
}

bool ShardHost::IsLoggedInFull(const LogRecovery& recovery) const {
  const auto incomplete = FindIncompleteShards(recovery, StoredStates());
  return incomplete.ok() && incomplete->empty();
}

// ---- Tables that are no more
// -------------------------------------------------

// Those of the last state seen, also when the drop happened while this server
// was down. What is kept of the state has them until their rows are gone.
absl::Status ShardHost::NoteVanishedTables(
    std::shared_ptr<const ClusterView> view) {
  PARAMO_ASSIGN_OR_RETURN(const v1::ClusterState last, LastClusterState(meta_));
  v1::ClusterState state = *view->state;
  vanished_.clear();
  for (const v1::Table& table : last.tables()) {
    if (view->tables.contains(table.id())) continue;
    vanished_.push_back(table.id());
    *state.add_tables() = table;
  }
  std::string now = state.SerializeAsString();
  absl::Status stored;
  if (now != last.SerializeAsString()) stored = meta_.Put(kLastStateKey, now);
  if (stored.ok()) stored_version_.store(view->version);
  unstored_view_ = stored.ok() ? nullptr : std::move(view);
  // The server keeps serving pulls on a full disk, and tries again.
  return absl::IsResourceExhausted(stored) ? absl::OkStatus() : stored;
}

// A shard has the table until it applies the record of the drop. Pushes before
// that one may need rows that only the store has.
bool ShardHost::DropVanishedTables() {
  std::vector<TableId> unused;
  {
    MutexLock lock(last_state_mu_);
    if (unstored_view_ != nullptr) {
      NoteVanishedTables(unstored_view_).IgnoreError();
    }
    unused = vanished_;
  }
  if (unused.empty() || clock_.Now() < drop_again_at_) return !unused.empty();
  std::set<std::pair<TableId, ShardId>> needed;
  bool learning = false;
  ForEachShard([&](Shard& shard) {
    const Replica& replica = shard.replica();
    const bool is_named = replica.role() != Role::kNone ||
                          replica.config().epoch == 0 ||
                          replica.config().fencing;
    // Nobody will tell it of the drop.
    if (!is_named || replica.role() == Role::kStopped) return;
    // Its tables come with the copy that it waits for, or later in its log.
    const bool learns = replica.role() == Role::kLearner;
    const bool awaits =
        (learns && shard.checkpoints().MayInstall()) || shard.replaying();
    learning = learning || learns;
    for (const TableId id : unused) {
      if (awaits || shard.table(id) != nullptr) needed.emplace(id, shard.id());
    }
  });
  std::set<TableId> gone(unused.begin(), unused.end());
  // The other shards do not wait: a learner may need their disk space.
  absl::Status dropped = rows_.DropWhere([&](TableId table, ShardId shard) {
    return gone.contains(table) && !needed.contains({table, shard});
  });
  for (const auto& [table, shard] : needed) gone.erase(table);
  if (dropped.ok() && !learning && !gone.empty()) dropped = ForgetTables(gone);
  if (!dropped.ok()) {
    LogError("%s; it is tried again", ToString(dropped));
    drop_again_at_ = clock_.Now() + kDropAgainAfter;
  }
  return true;
}

absl::Status ShardHost::ForgetTables(const std::set<TableId>& ids) {
  for (const TableId id : ids) {
    LogInfo("table %d was temporary or was dropped; removing its rows", id);
  }
  MutexLock lock(last_state_mu_);
  PARAMO_ASSIGN_OR_RETURN(v1::ClusterState state, LastClusterState(meta_));
  auto& tables = *state.mutable_tables();
  tables.erase(std::remove_if(tables.begin(), tables.end(),
                              [&](const v1::Table& one) {
                                return ids.contains(one.id());
                              }),
               tables.end());
  std::erase_if(vanished_, [&](TableId id) { return ids.contains(id); });
  return meta_.Put(kLastStateKey, state.SerializeAsString());
}

void ShardHost::ForEachShard(const std::function<void(Shard&)>& read) const {
  for (Shard* shard : shards()) RunOn(*shard, [&] { read(*shard); });
}

// A shard's version never falls, so the shards are visited only while a newer
// state is on its way.
uint64_t ShardHost::VersionInForce() const {
  uint64_t version = stored_version_.load();
  if (version == known_in_force_.load()) return version;
  for (const Shard* shard : shards()) {
    version = std::min(version, shard->version_in_force());
  }
  if (shards().empty()) return 0;
  known_in_force_.store(version);
  return version;
}

void ShardHost::StopBackgroundWork() {
  if (replayer_ != nullptr) replayer_->Stop();
  hint_writer_.reset();
  leftovers_.reset();
}

void ShardHost::StopServing() {
  StopBackgroundWork();
  ForEachShard([](Shard& shard) { shard.StopServing(); });
}

void ShardHost::Tick() {
  ShardTurns turns;
  while (WaitForTick()) {
    const std::vector<Shard*>& all = shards();
    if (all.empty()) continue;
    const uint64_t version = VersionInForce();
    if (version != told_version_ && on_in_force_) on_in_force_();
    told_version_ = version;
    if (FaultPointsAreOn()) turns.Advance(all);
    const bool waiting = counters_.parked_pulls.Value() != 0 ||
                         counters_.held_pushes.Value() != 0 ||
                         counters_.waiting_for_rows.Value() != 0 ||
                         counters_.waiting_for_commit.Value() != 0 ||
                         counters_.round_deadlines.Value() != 0;
    schedule_->BeginTurn(SteadyClock().Now(), TickDemands());
    const Together together;  // one message per peer for all heartbeats
    for (Shard* shard : used_.List()) {
      const uint64_t tasks_run = shard->strand().tasks_run();
      if (!schedule_->ClaimTick(shard->id(), tasks_run)) continue;
      shard->PrefetchFields();
      // Its requests may be waiting for other shards.
      if (shard->ClaimUnfinishedRound()) shard->Post([] {});
      shard->PostToReplica([this, shard, waiting](Replica&, absl::Duration) {
        TickShard(*shard, waiting);
      });
    }
  }
}

// Returns false when the host is stopping.
bool ShardHost::WaitForTick() {
  absl::Duration wait = shards().empty()
                            ? TickSchedule::kActivePeriod
                            : schedule_->NextWait(SteadyClock().Now());
  MutexLock lock(mu_);
  // A client may be waiting for a new table or member to be in force.
  if (std::exchange(has_new_view_, false) ||
      told_version_ != stored_version_.load()) {
    wait = std::min(wait, TickSchedule::kHurriedPeriod);
  }
  if (!stopping_) wake_.WaitFor(mu_, wait);
  return !stopping_;
}

// A resting shard learns only at a tick that other shards need its memory, that
// its stored rows are damaged, or that a fault point has changed.
TickSchedule::Demands ShardHost::TickDemands() const {
  const bool lacks_memory =
      row_memory_ != nullptr && row_memory_->used() > row_memory_->capacity();
  const bool wakes_all = lacks_memory || rows_.has_damaged_runs() ||
                         counters_.held_pushes.Value() != 0;
  absl::Duration period = TickSchedule::kRestingPeriod;
  if (FaultPointsAreOn()) period = 2 * TickSchedule::kActivePeriod;
  // Shard::AgeSessions needs 16 ticks in a lease.
  const absl::Duration lease =
      absl::Milliseconds(session_lease_ms_.load(std::memory_order_relaxed));
  if (wakes_all || lease < 16 * period) period = TickSchedule::kActivePeriod;
  return {.hurries_all = lacks_memory ||
                         counters_.round_deadlines.Value() != 0 ||
                         counters_.waiting_for_rows.Value() != 0,
          .resting_period = period};
}

// A table that is wholly in memory is written again instead (table_flush.cc).
bool ShardHost::NeedsCopy(const Shard& shard) const {
  if (!rows_.has_damaged_runs()) return false;
  return std::ranges::any_of(rows_.DamagedTables(), [&](TableShardId id) {
    const TableShard* table =
        id.first == shard.id() ? shard.table(id.second) : nullptr;
    return table != nullptr && table->budgeted() &&
           (shard.replica().role() == Role::kNone ||
            !IsFaultPointHeld("server.repair.step"));
  });
}

void ShardHost::TickShard(Shard& shard, bool waiting) {
  shard.WithReplica([&](Replica& replica, absl::Duration now) {
    log_->Tell(shard.id(), replica, now);
    replica.SetDamaged(NeedsCopy(shard));
    replica.Tick(now);
    watch_.Sample(shard, now);
    copy_sizes_.Update(shard, now);
    if (!shard.replaying()) positions_.Note(shard.id(), replica.position());
  });
  if (shard.replica().role() == Role::kStopped) {
    MutexLock lock(stopped_mu_);
    stopped_.insert(shard.id());
  }
  if (waiting) shard.ExpireNow();
  shard.AgeSessions(clock_.Now(), closed_sessions_);
  shard.ExpireRows(calendar_.Now());
  if (!shard.replica().AwaitsLog()) log_->StopExpecting(shard.id());
  schedule_->NoteTick(shard.id(), shard.NeedOfTicks(),
                      shard.strand().tasks_run() + 1);
}

}  // namespace paramo
