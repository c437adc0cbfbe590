#include "server/coordinator/snapshots/take_snapshot.h"

#include <algorithm>
#include <memory>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"
#include "common/base/build.h"
#include "common/base/fault_point.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/routing/erasure_log.h"
#include "common/routing/write_mark.h"
#include "common/snapshot/manifest.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/request_policy.h"
#include "server/coordinator/snapshots/erasure_marks.h"
#include "server/coordinator/snapshots/job_checkpoint.h"
#include "server/coordinator/snapshots/losses.h"
#include "server/coordinator/snapshots/manifest_builder.h"
#include "server/coordinator/snapshots/outcomes.h"
#include "server/coordinator/snapshots/written_stores.h"

namespace paramo {
namespace {

// Besides any number that planned changes, such as a rolling restart, have
// ended.
constexpr uint32_t kAttemptsMax = 8;
// In addition, for cuts that a change of the cluster state has invalidated.
// Such an attempt ends within milliseconds of its cut.
constexpr uint32_t kChangedCutsMax = 64;
constexpr absl::Duration kRetryPause = absl::Milliseconds(50);  // doubles
// A schedule has its own limit, which applies to all of its tables.
constexpr absl::Duration kDeletedRowsKeptMax = absl::Hours(7 * 24);
// Of one attempt. Each writes only the changes since the one before, so it
// gives a reset less time to interfere.
constexpr int kCutsPerAttemptMax = 4;
// A reset creates its tables right after it has dropped them.
constexpr absl::Duration kReplacementWait = absl::Seconds(1);
constexpr absl::Duration kReplacementPoll = absl::Milliseconds(20);

void Summarize(const v1::Manifest& manifest, v1::SnapshotProgress& progress) {
  uint64_t rows = 0;
  for (const v1::ManifestTable& table : manifest.tables()) rows += table.rows();
  progress.set_rows_total(rows);
  *progress.mutable_warnings() = manifest.warnings();
}

std::set<std::string> ListTableNames(const v1::ClusterState& state) {
  std::set<std::string> names;
  for (const auto& table : state.tables()) {
    if (!IsErasureLog(table.spec())) names.insert(table.spec().name());
  }
  return names;
}

// Whoever names tables needs them all, but a schedule must go on.
bool IsBackupRequest(const SnapshotContext& context) {
  return context.request.tables().empty() || !context.schedule.empty();
}

// Returns the quotas and schedules that `caller` may list.
v1::ManifestSettings ListSettings(Core& core, const tls::Identity& caller) {
  v1::ListQuotasReply quotas;
  core.quotas().FillList(quotas);
  KeepQuotasInScope(caller, quotas);
  v1::ListSchedulesReply schedules;
  core.schedules().FillList(&schedules);
  KeepInScope(caller, *schedules.mutable_schedules());
  v1::ManifestSettings settings;
  for (const v1::QuotaUse& use : quotas.quotas()) {
    *settings.add_quotas() = use.quota();
  }
  for (const v1::ScheduleStatus& status : schedules.schedules()) {
    settings.add_schedules(status.schedule().SerializeAsString());
  }
  return settings;
}

// Updates the alert. If this coordinator no longer leads, the client or the
// schedule repeats the request at the next one.
void RecordMissing(const SnapshotContext& context,
                   const v1::Manifest& manifest) {
  if (!IsBackupRequest(context)) return;
  const auto record = [&](Core& core) {
    core.snapshot_outcomes().UpdateMissing(manifest,
                                           ListTableNames(*core.published()));
    return absl::OkStatus();
  };
  context.cut.with_core(record).IgnoreError();
}

// Writes under one snapshot id. ABORTED means that another attempt may succeed.
class Attempt final : private CutSubject {
 public:
  // Clears `incremental` if later attempts must not use the parent's layers.
  Attempt(const SnapshotContext& context, PrimaryClaim& claim,
          bool& incremental, Selection& selection,
          v1::SnapshotProgress& progress)
      : context_(context),
        claim_(claim),
        incremental_(incremental),
        selection_(selection),
        progress_(progress) {}

  absl::StatusOr<TakenSnapshot> Run() {
    PARAMO_RETURN_IF_ERROR(Begin());
    FaultPoint("coordinator.snapshot.begun");
    absl::Status status = erasures_.ReadStore();
    if (status.ok()) status = Write();
    if (status.ok()) status = Commit();
    if (status.ok()) return taken_;
    // If this fails too, the next snapshot removes the files.
    repository_.Abort(id_, context_.calendar.Now()).IgnoreError();
    return status;
  }

 private:
  absl::Duration Now() const { return context_.cut.clock.Now(); }
  absl::Time ReadDate() const { return context_.calendar.Now().time; }

  absl::Status Report(v1::SnapshotProgress::Phase phase) {
    progress_.set_phase(phase);
    return context_.cut.report(progress_, absl::ZeroDuration());
  }

  absl::Status Begin() {
    progress_.set_waiting_for("the store to respond");
    PARAMO_RETURN_IF_ERROR(Report(v1::SnapshotProgress::CUTTING));
    std::shared_ptr<const v1::ClusterState> state;
    PARAMO_RETURN_IF_ERROR(context_.cut.with_core([&](Core& core) {
      taken_.lineage = core.snapshot_outcomes().BeginAttempt(core.cluster_id(),
                                                             id_, ReadDate());
      return absl::OkStatus();
    }));
    std::optional<std::string> newest_version;
    PARAMO_RETURN_IF_ERROR(context_.cut.with_core([&](Core& core) {
      state = core.published();
      if (IsBackup()) settings_ = ListSettings(core, context_.cut.caller);
      if (!FindPublishedModel(context_.request).empty()) {
        newest_version =
            core.snapshot_outcomes().NewestVersion(context_.request.url());
      }
      return absl::OkStatus();
    }));
    PARAMO_RETURN_IF_ERROR(StartManifest(*state));
    std::set<uint32_t> tables;
    for (const auto& table : manifest_.tables()) tables.insert(table.id());
    PARAMO_ASSIGN_OR_RETURN(
        auto parent,
        repository_.Begin({.name = manifest_.name(),
                           .id = id_,
                           .lineage = taken_.lineage,
                           .incremental = incremental_,
                           .now = context_.calendar.Now(),
                           .running = context_.cut.attempts.running(),
                           .tables = std::move(tables),
                           .newest_version = std::move(newest_version)}));
    if (parent) parent_ = *std::move(parent);
    return absl::OkStatus();
  }

  absl::Status StartManifest(const v1::ClusterState& state) {
    manifest_.Clear();
    manifest_.set_name(context_.request.name());
    manifest_.set_id(id_);
    manifest_.set_request_id(context_.request.request_id());
    manifest_.set_schedule(context_.schedule);
    manifest_.set_cluster_id(state.cluster_id());
    manifest_.set_shard_count(state.shard_count());
    manifest_.set_build(kBuild);
    manifest_.set_writer_id(taken_.lineage.writer_id);
    manifest_.set_sequence(taken_.lineage.sequence());
    manifest_.set_coordinator(context_.coordinator);
    *manifest_.mutable_settings() = settings_;
    PARAMO_ASSIGN_OR_RETURN(taken_.dropped_tables,
                            AddTables(context_.request, context_.cut.caller,
                                      selection_, state, manifest_));
    return absl::OkStatus();
  }

  bool IsBackup() const override { return IsBackupRequest(context_); }

  void Observe(const Core& core) override {
    std::set<std::string> jobs;
    for (const auto& [id, job] : core.jobs()) jobs.insert(job->spec().name());
    selection_.Follow(ListTableNames(*core.published()), std::move(jobs));
  }

  bool WantsJob(const std::string& name) const override {
    return selection_.HasJob(name);
  }

  void OnStateChanged() override { selection_.NoteChange(); }

  absl::Status Plan(const v1::ClusterState& state,
                    v1::CutRequest& request) override {
    PARAMO_RETURN_IF_ERROR(StartManifest(state));
    v1::CapturePlan& plan = *request.mutable_plan();
    plan = InheritLayers(parent_, state, manifest_);
    const std::string rewrite = DropUnfitLayers(
        context_.damage, ReadDate() - context_.rewrite_after, plan, manifest_);
    if (parent_.id() != id_) taken_.rewrite = rewrite;
    if (context_.schedule.empty()) {
      DropLayersWithDeletions(ReadDate() - kDeletedRowsKeptMax, plan,
                              manifest_);
    }
    request.set_url(context_.request.url());
    request.set_snapshot_id(id_);
    request.set_writer_id(taken_.lineage.writer_id);
    request.set_skips_dropped_tables(IsBackup());
    return absl::OkStatus();
  }

  void Revise(const std::vector<v1::HoldReply>& reports,
              v1::CapturePlan& plan) override {
    DropUntrackedLayers(reports, plan, manifest_);
  }

  absl::Status Accept(const Core& core, const HeldState& held) override {
    const CutLevel& level = held.level;
    if (context_.request.tables().empty()) {
      const std::vector<std::string> later =
          FindLaterTables(context_.cut.caller, *core.published(), manifest_);
      if (!later.empty() && !selection_.is_fixed()) return CutStateChanged();
      NoteLeftOut(later, "created", manifest_);
    }
    manifest_.set_created_unix_ms(absl::ToUnixMillis(ReadDate()));
    erasures_.Mark(*core.published(), context_.cut.caller, manifest_);
    NoteTornSteps(level, *core.published(), manifest_);
    Groups::Pauses pauses = held.pauses;
    for (const auto& [name, step] : pauses) {
      if (step.has_value()) continue;
      manifest_.add_warnings(absl::StrCat(
          "the workers of ", name,
          " did not pause in time; the snapshot has their last checkpoint"));
    }
    for (const auto& [id, job] : core.jobs()) {
      if (job->over() || !held.coverage.CoversJob(id, job->spec().name())) {
        continue;
      }
      // Servers do not see the steps of a job that only uses all-reduce.
      const WorkerClock clock = std::max<WorkerClock>(
          level.clocks.contains(id) ? level.clocks.at(id) : 0,
          pauses[job->spec().name()].value_or(0));
      if (HasUnappliedSteps(*job, clock)) {
        const std::string problem =
            absl::StrCat("the last steps of a worker that left job ",
                         job->spec().name(), " are not yet applied");
        if (held.waited < kStalledAfter) return absl::AbortedError(problem);
        manifest_.add_warnings(problem + "; a restore skips their batches");
      }
      *manifest_.add_jobs() = CheckpointJob(*job, clock);
    }
    return absl::OkStatus();
  }

  void OnCut(const std::vector<v1::CutReply>& cuts) override {
    AddCut(cuts, manifest_);
    Summarize(manifest_, progress_);
  }

  // Cuts again while a model has lost tables that the servers had yet to write.
  // The snapshot is the state at the last cut.
  absl::Status Write() {
    TablesAroundCut tables;
    tables.before = ListSavedNames(parent_);
    tables.before.merge(ListSavedNames(manifest_));
    for (int cuts = 1;; ++cuts) {
      PARAMO_ASSIGN_OR_RETURN(const auto results, cut_.Run());
      tables.before.merge(tables.planned);
      tables.planned = ListSavedNames(manifest_);
      PARAMO_RETURN_IF_ERROR(AddResults(results));
      if (!IsBackup()) return absl::OkStatus();
      PARAMO_RETURN_IF_ERROR(AwaitReplacements(tables));
      const Losses losses = FindLosses(manifest_, tables);
      const bool needs_cut = !losses.missing.empty() || losses.has_remnant ||
                             (losses.has_grown_model && cuts == 1);
      if (!needs_cut || cuts == kCutsPerAttemptMax) {
        NoteMissing(losses.missing);
        return absl::OkStatus();
      }
      parent_ = manifest_;
      parent_.set_name(manifest_.parent());
      selection_ = Selection();
    }
  }

  absl::Status AddResults(const std::vector<v1::PollReply>& results) {
    NoteOwnChunks(RemoveDroppedTables(results, manifest_));
    if (manifest_.tables().empty()) {
      return absl::AbortedError("all tables of the snapshot were dropped");
    }
    AddLayers(results, manifest_);
    for (v1::ManifestTable& table : *manifest_.mutable_tables()) {
      PARAMO_RETURN_IF_ERROR(MergeExcessLayers(table));
    }
    NoteOwnChunks(AllChunks(manifest_));
    return absl::OkStatus();
  }

  void NoteOwnChunks(const std::vector<Chunk>& chunks) {
    for (const Chunk& chunk : chunks) {
      if (chunk.snapshot_id == id_) own_chunks_.insert(chunk.key());
    }
  }

  bool IsRequested(const std::string& table) const {
    if (!context_.request.tables().empty()) {
      return absl::c_any_of(context_.request.tables(), [&](const auto& name) {
        return table == name ||
               (IsWriteMark(table) && table == WriteMarkName(name));
      });
    }
    return context_.cut.caller.CheckName(table).ok() &&
           !IsStagingTableName(table);
  }

  std::set<std::string> ListSavedNames(const v1::Manifest& manifest) const {
    std::set<std::string> names;
    for (const v1::ManifestTable& table : manifest.tables()) {
      if (IsRequested(table.spec().name())) names.insert(table.spec().name());
    }
    return names;
  }

  // Watches the cluster's tables until the dropped ones exist again, or have
  // had time to.
  absl::Status AwaitReplacements(TablesAroundCut& tables) {
    const absl::Duration deadline = Now() + kReplacementWait;
    tables.after.clear();
    while (true) {
      PARAMO_RETURN_IF_ERROR(context_.cut.with_core([&](Core& core) {
        tables.now = ListTableNames(*core.published());
        return absl::OkStatus();
      }));
      std::erase_if(tables.now,
                    [this](const auto& table) { return !IsRequested(table); });
      tables.after.insert(tables.now.begin(), tables.now.end());
      if (Now() >= deadline || !MayBeReplaced(manifest_, tables)) {
        return absl::OkStatus();
      }
      PARAMO_RETURN_IF_ERROR(context_.cut.report(progress_, kReplacementPoll));
    }
  }

  void NoteMissing(const std::set<std::string>& missing) {
    manifest_.mutable_missing()->Assign(missing.begin(), missing.end());
    taken_.completeness = CheckNothingMissing(manifest_);
    if (!taken_.completeness.ok()) {
      manifest_.add_warnings(std::string(taken_.completeness.message()));
    }
    Summarize(manifest_, progress_);
    progress_.set_rows_done(progress_.rows_total());
  }

  // An erasure is either in the state that this step sees, or finds the store
  // in the list.
  absl::Status ShareErasures() {
    std::shared_ptr<const v1::ClusterState> state;
    PARAMO_RETURN_IF_ERROR(context_.cut.with_core([&](Core& core) {
      core.snapshot_outcomes().EditWrittenStores([&](v1::WrittenStores& list) {
        NoteWrittenStore(context_.store.url(), ListLogsOfTables(manifest_),
                         list);
      });
      state = core.published();
      return absl::OkStatus();
    }));
    PARAMO_RETURN_IF_ERROR(
        erasures_.CopyLogs(*state, context_.erasures, manifest_));
    *progress_.mutable_warnings() = manifest_.warnings();
    return absl::OkStatus();
  }

  absl::Status Commit() {
    PARAMO_RETURN_IF_ERROR(ShareErasures());
    for (const Chunk& chunk : AllChunks(manifest_)) {
      own_chunks_.erase(chunk.key());
    }
    // What stays is collected as garbage later.
    for (const std::string& unused : own_chunks_) {
      context_.store.Delete(unused).IgnoreError();
    }
    PARAMO_RETURN_IF_ERROR(Report(v1::SnapshotProgress::COMMITTING));
    manifest_.set_seconds(absl::ToDoubleSeconds(Now() - started_));
    taken_.warnings.assign(manifest_.warnings().begin(),
                           manifest_.warnings().end());
    FaultPoint("coordinator.snapshot.written");
    PARAMO_RETURN_IF_ERROR(repository_.Commit(manifest_));
    FaultPoint("coordinator.snapshot.committed");
    RecordMissing(context_, manifest_);
    return absl::OkStatus();
  }

  // Runs after the cut, because a training loop that publishes waits for that.
  absl::Status MergeExcessLayers(v1::ManifestTable& table) {
    const std::optional<LayerRange> range = ExcessLayers(table);
    if (!range) return absl::OkStatus();
    const auto report = [&](uint64_t bytes) {
      progress_.set_bytes_written(progress_.bytes_written() + bytes);
      return Report(v1::SnapshotProgress::WRITING);
    };
    absl::Status status =
        MergeLayers(context_.store, id_, *range, report, table);
    if (status.ok() || absl::IsCancelled(status) ||
        absl::IsUnavailable(status) || absl::IsResourceExhausted(status)) {
      return status;
    }
    // An unreadable chunk would otherwise fail every later snapshot.
    incremental_ = false;
    return absl::AbortedError(
        absl::StrCat("the increments of table ", table.spec().name(),
                     " could not be merged: ", status.message()));
  }

  const SnapshotContext& context_;
  const SnapshotRepository repository_{context_.store};
  ErasureMarks erasures_{context_.store};
  PrimaryClaim& claim_;
  bool& incremental_;
  Selection& selection_;
  v1::SnapshotProgress& progress_;
  const uint64_t id_ = MakeRandomId();
  ClusterCut cut_{context_.cut, id_, claim_, *this, progress_};
  const absl::Duration started_ = Now();
  TakenSnapshot taken_;
  v1::ManifestSettings settings_;
  v1::Manifest parent_;    // empty if there is none; or the cut before this one
  v1::Manifest manifest_;  // replaced by each Plan
  std::set<std::string> own_chunks_;  // the keys of those that any cut wrote
};

// A previous coordinator may have committed the request without reporting it.
std::optional<TakenSnapshot> FindCommitted(const SnapshotContext& context,
                                           v1::SnapshotProgress& progress) {
  const auto manifest =
      SnapshotRepository(context.store).Load(context.request.name());
  if (!manifest.ok() ||
      manifest->request_id() != context.request.request_id()) {
    return std::nullopt;
  }
  Summarize(*manifest, progress);
  context.cut.report(progress, absl::ZeroDuration()).IgnoreError();
  RecordMissing(context, *manifest);
  TakenSnapshot taken;
  taken.completeness = CheckNothingMissing(*manifest);
  return taken;
}

}  // namespace

absl::StatusOr<TakenSnapshot> TakeSnapshot(const SnapshotContext& context) {
  absl::Status status;
  bool incremental = !context.request.full();
  Selection selection;
  PrimaryClaim claim(context.cut);
  uint32_t changed_cuts = 0;
  uint32_t attempt = 0;
  for (uint32_t failures = 0; failures < kAttemptsMax;) {
    ++attempt;
    v1::SnapshotProgress progress;
    progress.set_attempt(attempt);
    progress.set_error(Printable(status.message(), kErrorBytesMax));
    absl::StatusOr<TakenSnapshot> taken =
        Attempt(context, claim, incremental, selection, progress).Run();
    if (taken.ok()) return taken;
    status = taken.status();
    if (absl::IsAlreadyExists(status)) {
      if (auto committed = FindCommitted(context, progress)) return *committed;
    }
    if (!absl::IsAborted(status)) return status;
    LogWarning("snapshot %s, attempt %d: %s", context.request.name(), attempt,
               status.message());
    const bool was_planned = claim.TakeInterruption();
    if (status == CutStateChanged() && changed_cuts < kChangedCutsMax) {
      ++changed_cuts;
    } else if (!was_planned) {
      ++failures;
    }
    PARAMO_RETURN_IF_ERROR(
        context.cut.report(progress, kRetryPause * (1 << failures) / 2));
  }
  return absl::UnavailableError(absl::StrCat(
      attempt, " attempts failed, the last because ", status.message()));
}

}  // namespace paramo
