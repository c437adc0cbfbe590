#include "server/service/storage/server_storage.h"

#include <algorithm>
#include <filesystem>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/daemon.h"
#include "common/base/log.h"
#include "common/base/resources.h"
#include "common/base/status.h"
#include "common/health/shard_health.h"
#include "paramo/v1/cluster.pb.h"
#include "server/service/run_on.h"
#include "server/service/startup/start_verdict.h"
#include "server/service/startup/stored_meta.h"
#include "server/service/startup/stored_rows.h"
#include "server/service/storage/derived_sizes.h"
#include "server/store/disk/marks.h"

namespace paramo {
namespace {

constexpr char kRestoredMark[] = "/RESTORED";
constexpr absl::Duration kCopyMarksEvery = absl::Seconds(10);

bool AllTablesAreSynced(const v1::ClusterState& state) {
  return std::all_of(
      state.tables().begin(), state.tables().end(), [](const v1::Table& table) {
        return table.spec().durability() == v1::DURABILITY_SYNCED;
      });
}

std::set<uint64_t> InSyncIncarnations(const v1::ClusterState& state,
                                      uint32_t server) {
  std::set<uint64_t> incarnations;
  for (const auto& shard : state.shards()) {
    for (const auto& replica : shard.in_sync()) {
      if (replica.server() != server) continue;
      incarnations.insert(replica.incarnation());
    }
  }
  return incarnations;
}

// Includes the replicas that are in sync under an earlier incarnation.
bool AreConfirmed(ShardHost& host, const ClusterView& view,
                  const ReplicaId& self) {
  return std::ranges::all_of(host.shards(), [&](Shard* shard) {
    const std::vector<ReplicaId>& in_sync =
        view.shards[shard->id()].config.in_sync;
    bool is_confirmed = true;
    if (std::ranges::contains(in_sync, self.server, &ReplicaId::server)) {
      RunOn(*shard, [&] { is_confirmed = !shard->replica().is_unconfirmed(); });
    }
    return is_confirmed;
  });
}

// The other half is for what a primary sends: nobody refuses that, but it is
// acknowledged only when it is kept or written, which slows the primary down.
size_t MappedLogBytes(const ServerOptions& options) {
  const size_t bytes = std::min(kLogKeptBytes, options.log_buffer_bytes / 2);
  if (options.disk_limit == 0) return bytes;
  // The file takes at most an eighth of the smallest limit.
  return std::min(bytes, options.disk_limit >> 23 << 20);
}

}  // namespace

ServerStorage::ServerStorage(Context context)
    : context_(std::move(context)),
      options_(context_.options),
      memory_plan_(MemoryPlan::Of(options_.memory_limit, options_.threads)),
      row_memory_(memory_plan_.rows, memory_plan_.overdraft) {}

absl::Status ServerStorage::Open() {
  LogInfo("memory limit %d MiB, of which it plans %d MiB for rows; %d threads",
          options_.memory_limit >> 20, row_memory_.planned() >> 20,
          options_.threads);
  PARAMO_RETURN_IF_ERROR(OpenDataDir());
  progress_.SetOwner({data_dir_->cluster_id(), data_dir_->server_id()});
  // A server that has joined a cluster has had both stores before.
  const bool fresh = data_dir_->cluster_id() == 0;
  PARAMO_ASSIGN_OR_RETURN(meta_, OpenStoredMeta(options_.data_dir, fresh));
  if (data_dir_->recreated()) {
    PARAMO_RETURN_IF_ERROR(StartupDamage::Note(
        *meta_, StartupDamage::Kind::kLog,
        {StartupDamage::AllShards(0),
         options_.data_dir + "/PARAMO is missing or empty"}));
  }
  PARAMO_RETURN_IF_ERROR(MarkCopies::Restore(options_.data_dir, *meta_));
  progress_.Set("loading rows");
  RowStoreOptions store;
  store.reads.direct = options_.direct_reads;
  store.create = fresh;
  store.index_bytes_max = memory_plan_.indexes;
  // Twice the threads, because each also waits for its reads. Each has 4 MiB of
  // buffers.
  const size_t loaders =
      std::min<uint64_t>(2 * options_.threads, options_.memory_limit >> 26);
  PARAMO_ASSIGN_OR_RETURN(StoredRows stored,
                          OpenStoredRows(options_.data_dir, store, *meta_,
                                         row_memory_, progress_, loaders));
  rows_ = std::move(stored.store);
  row_damage_ =
      std::make_unique<RowDamage>(*rows_, [this](const absl::Status& cause) {
        context_.on_fatal(RestartError(cause.message()));
      });
  OpenRoundFile();
  shards_ = std::make_unique<ShardHost>(*rows_, std::move(stored.shards),
                                        *meta_, context_.clock,
                                        context_.counters, context_.beat_now);
  shards_->startup().ReportTo(progress_);
  StartWriteBehind();
  // A new server has no identity to put into its log yet.
  if (fresh) return absl::OkStatus();
  progress_.Set("checking the log");
  return OpenLog();
}

// The log's mark repeats the server's identity.
absl::Status ServerStorage::OpenDataDir() {
  DataDirOptions opening = {options_.data_dir};
  std::error_code error;
  const uintmax_t bytes =
      std::filesystem::file_size(options_.data_dir + "/PARAMO", error);
  if (error || bytes == 0) {
    if (const auto mark = LogMark::Read(MarkPath(options_.data_dir, "log"))) {
      opening = {options_.data_dir, mark->cluster_id, mark->server_id,
                 /*recreate=*/true};
    }
  }
  PARAMO_ASSIGN_OR_RETURN(data_dir_, DataDir::Open(opening));
  return absl::OkStatus();
}

// Without the file, open rounds stay in memory.
void ServerStorage::OpenRoundFile() {
  if (options_.spill_bytes > 0) {
    // The file is mapped whole.
    auto opened = RoundFile::Open(
        options_.data_dir,
        std::min(options_.spill_bytes, AddressSpaceLimit() / 16));
    if (opened.ok()) {
      round_file_ = *std::move(opened);
    } else {
      LogWarning("no file for open rounds: %s", ToString(opened.status()));
    }
  }
  round_memory_ =
      std::make_unique<RoundMemory>(context_.held, round_file_.get());
}

// The storage monitor sets the triggers.
void ServerStorage::StartWriteBehind() {
  WriteBehindOptions flush;
  flush.bytes_per_ingest = StoreBatchBytes(options_);
  flush.threads_max = StoreThreads(options_);
  flush.interval = options_.flush_interval;
  flush.may_stretch_interval = [this] {
    return !options_.flush_interval_is_fixed && !shards_->has_unlogged_table();
  };
  flush.before_ingest = [this] { return log_->Sync(); };
  flush.may_write = [this](uint64_t bytes) { return MayWrite(bytes); };
  flush.on_failure = [this](const absl::Status& status) {
    if (absl::IsResourceExhausted(status)) ReportOutOfSpace();
    if (absl::IsDataLoss(status)) row_damage_->OnStoreDamaged(status);
  };
  flush.between_rounds = [this, copied_at = context_.clock.Now()]() mutable {
    DiskGuard* disk = watched_disk_.load(std::memory_order_acquire);
    if (shards_->DropVanishedTables() && disk != nullptr) disk->NoteDrop();
    const absl::Duration now = context_.clock.Now();
    if (disk != nullptr && !disk->full() &&
        now - copied_at >= kCopyMarksEvery) {
      copied_at = now;
      mark_copies_->Save();
    }
  };
  write_behind_ = std::make_unique<WriteBehind>(*rows_, context_.clock, flush);
}

bool ServerStorage::MayWrite(uint64_t bytes) const {
  return disk() == nullptr || disk()->MayWrite(bytes);
}

void ServerStorage::ReportOutOfSpace() const {
  DiskGuard* disk = watched_disk_.load(std::memory_order_acquire);
  if (disk != nullptr) disk->ReportOutOfSpace();
}

LogBudget::Options ServerStorage::BudgetOptions() const {
  return {.fixed_trigger = options_.flush_log_bytes,
          .replay_time = options_.replay_time,
          .segment_bytes = options_.log_segment_bytes};
}

// After the log has taken the space for its buffer.
absl::Status ServerStorage::StartWatching() {
  Log& log = log_->log();
  const auto on_change = [this, &log](bool full) {
    log.SetDiskFull(full);
    rows_->SetDiskFull(full);
  };
  PARAMO_ASSIGN_OR_RETURN(
      disk_, DiskGuard::Open({.path = options_.data_dir,
                              .on_change = on_change,
                              .limit_bytes = options_.disk_limit}));
  watched_disk_.store(disk_.get(), std::memory_order_release);
  merger_ = std::make_unique<Merger>(
      *rows_,
      // A flush may begin meanwhile, and does not wait for room.
      [this](uint64_t bytes) {
        const bool is_alone =
            disk_->full() || write_behind_->Stats().dirty_rows == 0;
        const uint64_t beside = std::min(bytes, StoreBatchBytes(options_));
        return disk_->MayMerge(bytes + (is_alone ? 0 : beside));
      },
      // Successes are not noted, because they may be of other shards.
      [this](const absl::Status& status) {
        context_.troubles.NoteFailure({health::Activity::kMerge},
                                      status.message(), health::kRetryPatience);
      },
      [this] { return write_behind_->Stats().dirty_rows > 0; },
      /*threads=*/std::max(2, StoreThreads(options_)));
  if (options_.scrub_interval > absl::ZeroDuration()) {
    scrubber_ = std::make_unique<RowScrubber>(
        *rows_, RowScrubber::Options{options_.scrub_interval,
                                     std::bind_front(&RowDamage::OnStoreDamaged,
                                                     row_damage_.get())});
  }
  const auto replaying = [this] {
    return shards_->VersionInForce() == 0 || !progress_.Text().empty();
  };
  monitor_ = std::make_unique<StorageMonitor>(
      StorageMonitor::Context{.clock = context_.clock,
                              .counters = context_.counters,
                              .log = log,
                              .rows = *rows_,
                              .disk = *disk_,
                              .write_behind = *write_behind_,
                              .memory = row_memory_,
                              .memory_plan = memory_plan_,
                              .misses = misses_,
                              .disk_waits = disk_waits_,
                              .held = context_.held,
                              .pacer = context_.pacer,
                              .rebuilds = rebuilds_,
                              .copies = context_.copies,
                              .replaying = replaying},
      BudgetOptions());
  reporter_ = std::make_unique<StorageReporter>(
      StorageReporter::Context{.data_dir = options_.data_dir,
                               .memory_bytes = row_memory_.planned(),
                               .disk = *disk_,
                               .shards = *shards_,
                               .copies = context_.copies,
                               .log = log,
                               .rows = *rows_,
                               .beat_now = context_.beat_now});
  return absl::OkStatus();
}

absl::Status ServerStorage::OpenLog() {
  LogOptions opening;
  opening.path = absl::StrCat(options_.data_dir, "/log");
  PARAMO_ASSIGN_OR_RETURN(opening.mark_path,
                          PrepareMark(options_.data_dir, "log"));
  PARAMO_ASSIGN_OR_RETURN(const v1::ClusterState last,
                          LastClusterState(*meta_));
  opening.existed = last.version() > 0;
  opening.on_recovered = [&](const LogRecovery& recovery) -> absl::Status {
    if (recovery.may_lack_unsynced()) {
      PARAMO_RETURN_IF_ERROR(data_dir_->NoteLostWrites());
    } else if (recovery.final_boot_id()) {
      data_dir_->NoteKeptWrites(*recovery.final_boot_id());
    }
    PARAMO_RETURN_IF_ERROR(
        file_proof_.NoteStart(*meta_, AreFilesFinal(recovery), StampOf(last)));
    return NoteLogDamage(recovery, last.shard_count());
  };
  opening.cluster_id = data_dir_->cluster_id();
  opening.server_id = data_dir_->server_id();
  opening.incarnation = data_dir_->incarnation();
  opening.keep_all = options_.keep_log;
  opening.segment_bytes = options_.log_segment_bytes;
  // Of the segments some are not needed, as far as others are behind them.
  opening.bytes_max =
      kFullLogFactor * std::max(LogBudget::TriggerMax(BudgetOptions()),
                                options_.log_segment_bytes);
  opening.on_out_of_space = [this] { ReportOutOfSpace(); };
  opening.buffer_bytes = options_.log_buffer_bytes;
  opening.kept_bytes = MappedLogBytes(options_);
  opening.released = shards_->startup().StoredLsns();
  opening.on_progress = [this](uint64_t checked, uint64_t total) {
    progress_.Set("checking the log", checked, total);
  };
  PARAMO_ASSIGN_OR_RETURN(std::unique_ptr<Log> opened, Log::Open(opening));
  log_ = std::make_unique<ServerLog>(std::move(opened), options_.threads,
                                     context_.on_fatal);
  PARAMO_RETURN_IF_ERROR(ProveIncarnation(log_->recovery()));
  incarnation_proven_ = true;
  mark_copies_ = std::make_unique<MarkCopies>(options_.data_dir, *meta_);
  mark_copies_->Save();
  PARAMO_RETURN_IF_ERROR(StartWatching());
  replica_io_ = std::make_unique<ReplicaIo>(
      *meta_, *rows_, *log_, context_.links, context_.on_fatal,
      ReplicaIo::Options{
          .counters = &context_.counters,
          .troubles = &context_.troubles,
          .rebuilds = &rebuilds_,
          .copies = &context_.copies,
          .checkpoint_buffer_bytes = StoreBatchBytes(options_),
          .checkpoint_threads = StoreThreads(options_),
          .check_disk = [this] { return disk_->Check(); },
          .may_copy = std::bind_front(&DiskGuard::MayCopy, disk_.get())});
  shards_->SetWorld(*log_,
                    {.log = &log_->log(),
                     .links = &context_.links,
                     .io = replica_io_.get(),
                     .reports = &context_.reports,
                     .disk = disk_.get(),
                     .monitor = monitor_.get(),
                     .pacer = &context_.pacer,
                     .rebuilds = &rebuilds_,
                     .resent_bytes = &context_.counters.resent_bytes,
                     .copies = &context_.copies},
                    *round_memory_, &row_memory_);
  return absl::OkStatus();
}

bool ServerStorage::AreFilesFinal(const LogRecovery& recovery) const {
  if (restored() || recovery.may_lack_unsynced()) return false;
  return data_dir_->last_stop_was_clean() ||
         (data_dir_->same_boot() && recovery.final_boot_id());
}

absl::Status ServerStorage::NoteLogDamage(const LogRecovery& recovery,
                                          uint32_t shard_count) {
  Damage found;
  for (const ShardId shard : StartupDamage::AllShards(shard_count)) {
    const absl::Status damage = recovery.DamageOf(shard);
    if (damage.ok()) continue;
    found.Add({{shard},
               recovery.corruptions().empty()
                   ? std::string(damage.message())
                   : "log: " + recovery.corruptions().back()});
  }
  PARAMO_RETURN_IF_ERROR(
      StartupDamage::Note(*meta_, StartupDamage::Kind::kLog, found));
  return shards_->startup().damage().Load();
}

absl::Status ServerStorage::ProveIncarnation(const LogRecovery& recovery) {
  if (!recovery.cut().empty()) LogInfo("log: %s", recovery.cut());
  for (const std::string& corruption : recovery.corruptions()) {
    LogError("log: %s", corruption);
  }
  const Damage damaged = shards_->startup().damage().Get();
  if (!damaged.shards.empty()) {
    LogError("the data directory %s is incomplete: %s", options_.data_dir,
             damaged.cause);
  }
  PARAMO_ASSIGN_OR_RETURN(const v1::ClusterState last,
                          LastClusterState(*meta_));
  const StartVerdict verdict = JudgeStart(
      {.incarnation = data_dir_->incarnation(),
       .continues = data_dir_->continues(),
       .former = data_dir_->former(),
       .stopped_cleanly = data_dir_->last_stop_was_clean(),
       .restored = restored(),
       .kept_unsynced_writes = data_dir_->same_boot(),
       .lacks_payloads = !shards_->startup().IsLoggedInFull(recovery),
       .log_is_corrupt = !recovery.corruptions().empty(),
       .has_damaged_shards = !damaged.shards.empty(),
       .has_replicated_table = !shards_->startup().LogHoldsEverything(),
       .all_tables_are_synced = AllTablesAreSynced(last),
       .in_sync = InSyncIncarnations(last, data_dir_->server_id())});
  if (verdict.keeps_incarnation) return data_dir_->KeepIncarnation();
  LogWarning("%s", verdict.warning);
  continues_ = verdict.continues;
  return data_dir_->EndIncarnation(verdict.stored_continues, verdict.former);
}

absl::Status ServerStorage::Apply(std::shared_ptr<const ClusterView> view,
                                  const ReplicaId& self) {
  rebuilds_.Configure(*view->state, self.server);
  row_damage_->OnView(view, self);
  context_.copies.Configure(*view->state, self.server);
  const bool needs_room =
      ServerOrDefault(*view->state, self.server).room().needs_room();
  file_proof_.NoteState(*view->state);
  PARAMO_RETURN_IF_ERROR(shards_->Apply(view, self));
  file_proof_.Settle([&] { return AreConfirmed(*shards_, *view, self); });
  reporter_->OnState(needs_room);
  return absl::OkStatus();
}

// A new server has neither its reserve nor its log's buffer yet, but the first
// placement compares it with servers that have both.
uint64_t ServerStorage::MeasureCapacity() const {
  const std::string& dir = options_.data_dir;
  if (disk() != nullptr) return MeasureRowCapacity(dir, *disk());
  const DiskSpace space = DiskMeter(dir, options_.disk_limit).Read().allowed;
  const uint64_t buffer = MappedLogBytes(options_);
  const bool gets_buffer =
      space.free > buffer && !PosixLogDisk().CopiesOnWrite(dir);
  return MeasureRowCapacity(dir, space,
                            space.marks.reserve + (gets_buffer ? buffer : 0));
}

Damage ServerStorage::damage() {
  Damage all = shards_->startup().damage().Get();
  all.Add(row_damage_->Poll());
  all.Add(shards_->Stopped());
  return all;
}

bool ServerStorage::restored() const {
  std::error_code error;
  return std::filesystem::exists(options_.data_dir + kRestoredMark, error);
}

void ServerStorage::EndRestore() {
  std::error_code error;
  std::filesystem::remove(options_.data_dir + kRestoredMark, error);
  if (error) {
    LogError("remove %s%s, or the next start distrusts the shards too: %s",
             options_.data_dir, kRestoredMark, error.message());
  }
}

absl::Status ServerStorage::Adopt(uint64_t cluster_id, uint32_t server_id) {
  PARAMO_RETURN_IF_ERROR(data_dir_->Adopt(cluster_id, server_id));
  return log_ == nullptr ? OpenLog() : absl::OkStatus();
}

absl::Status ServerStorage::Close() {
  if (!is_open()) return absl::OkStatus();
  if (monitor_ != nullptr) monitor_->Stop();
  reporter_.reset();
  merger_.reset();
  scrubber_.reset();
  if (disk_ != nullptr) disk_->Stop();
  // What came last is applied, or counts as dirty, before anybody looks.
  shards_->ForEachShard([](Shard&) {});
  // Rows follow the log to the disk: without it there is nothing to wait for,
  // and the sooner the process ends, the sooner it is started again.
  absl::Status stored;
  if (log_ != nullptr) stored = log_->failure();
  // With a full disk or a damaged store the rows stay in the log, and waiting
  // would not help.
  const bool stuck =
      (disk_ != nullptr && disk_->full()) || row_damage_->store_damaged();
  if (stored.ok()) {
    stored =
        write_behind_->FlushAll(stuck ? absl::Seconds(2) : kStoreAtStopMax);
  }
  write_behind_->Stop();
  write_behind_.reset();
  context_.links.Stop();
  if (replica_io_ != nullptr) replica_io_->Stop();
  absl::Status logged;
  if (log_ != nullptr) logged = log_->Stop();
  if (stored.ok()) stored = logged;
  if (mark_copies_ != nullptr) mark_copies_->Save();
  shards_.reset();
  log_.reset();
  rows_.reset();
  meta_.reset();
  if (!stored.ok()) return Annotate(stored, "storing rows at the stop");
  // A start that failed before it knew what a crash had taken: the next one has
  // to find out.
  if (!incarnation_proven_ && !data_dir_->last_stop_was_clean()) {
    return absl::OkStatus();
  }
  return data_dir_->MarkClean();
}

}  // namespace paramo
