#include "server/service/shard_host.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/cleanup/cleanup.h"
#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/base/together.h"
#include "paramo/v1/cluster.pb.h"
#include "server/service/run_on.h"
#include "server/service/ticks/shard_turns.h"

namespace paramo {
namespace {

// Applying this many rows costs about as much as another visit to their shard,
// on another thread and out of the cache.
constexpr size_t kSmallRoundRows = 64;

constexpr absl::Duration kDropAgainAfter = absl::Seconds(10);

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
      meta_(meta),
      startup_(std::move(stored), meta, clock),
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
  startup_.damage().Settle(*view, self);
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
    if (NamesServer(config, self.server)) used_.Add(shard);
    const bool wipes = startup_.SettleLost(shard->id(), config, self);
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
  return stored_view_.Store(std::move(view));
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
  PARAMO_RETURN_IF_ERROR(startup_.Load(shards, view, self, *log_));
  std::vector<Shard*> with_data = pointers;
  std::erase_if(with_data, [this](Shard* shard) {
    return !startup_.IsLost(shard->id()) && IsUnused(*shard);
  });
  schedule_.emplace(shards.size());
  watch_.SetShardCount(shards.size());
  copy_sizes_.SetShardCount(shards.size());
  log_->Start(pointers);
  PARAMO_RETURN_IF_ERROR(startup_.WipeVoid(*io_));
  io_->Start(pointers);
  startup_.StartReplay(shards.size());
  hint_writer_ = std::make_unique<CommitHintWriter>(
      meta_, log_->log(), pointers, used_, startup_.noted());
  leftovers_ = std::make_unique<LeftoverCopies>(used_, confirmation_,
                                                self.server, clock_);
  shards_ = std::move(shards);
  pointers_ = std::move(pointers);
  // Other threads use the shards from here on.
  listed_.store(&pointers_, std::memory_order_release);
  for (Shard* shard : with_data) used_.Add(shard);
  return absl::OkStatus();
}

Damage ShardHost::Stopped() const {
  MutexLock lock(stopped_mu_);
  if (stopped_.empty()) return {};
  return {stopped_,
          "a replica has stopped; read the cause in the server's log, and "
          "restart the server to repair it"};
}

// A shard has the table until it applies the record of the drop. Pushes before
// that one may need rows that only the store has.
bool ShardHost::DropVanishedTables() {
  stored_view_.RetryStore();
  const std::vector<TableId> unused = stored_view_.ListVanished();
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
  return stored_view_.ForgetTables(ids);
}

void ShardHost::ForEachShard(const std::function<void(Shard&)>& read) const {
  for (Shard* shard : shards()) RunOn(*shard, [&] { read(*shard); });
}

// A shard's version never falls, so the shards are visited only while a newer
// state is on its way.
uint64_t ShardHost::VersionInForce() const {
  uint64_t version = stored_view_.version();
  if (version == known_in_force_.load()) return version;
  for (const Shard* shard : shards()) {
    version = std::min(version, shard->version_in_force());
  }
  if (shards().empty()) return 0;
  known_in_force_.store(version);
  return version;
}

void ShardHost::StopBackgroundWork() {
  startup_.StopReplay();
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
      told_version_ != stored_view_.version()) {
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
