#include "server/coordinator/snapshots/take_snapshot.h"

#include <algorithm>
#include <memory>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/build.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/snapshots/agents.h"
#include "server/coordinator/snapshots/job_checkpoint.h"
#include "server/coordinator/snapshots/manifest_builder.h"

namespace paramo {
namespace {

constexpr uint32_t kAttemptsMax = 8;
constexpr absl::Duration kCutTimeout = absl::Minutes(1);
// A hold that times out is doubled, until it outlasts the slowest push.
constexpr absl::Duration kHoldFirst = absl::Milliseconds(100);
constexpr absl::Duration kHoldMax = absl::Seconds(3);
static_assert(kHoldMax < kStalledAfter,
              "a hold must not make a client seem dead");
// Pushes run this many times as long as they were held before the next hold.
constexpr int kRestPerHold = 4;
constexpr absl::Duration kRestMin = absl::Milliseconds(50);
// Shorter than the longest pause of a group, which is 10 s.
constexpr absl::Duration kGroupsTimeout = absl::Seconds(8);
constexpr absl::Duration kGroupsPoll = absl::Milliseconds(5);
constexpr absl::Duration kTurnPoll = absl::Milliseconds(10);
// Writers without progress for this long let other stores' snapshots start.
constexpr absl::Duration kYieldAfter = absl::Seconds(2);

absl::Status StateChanged() {
  return absl::AbortedError("the cluster state changed during the cut");
}

std::string DescribeLag(const CutLevel& level, const v1::ClusterState& state) {
  for (const v1::JobState& job : state.jobs()) {
    if (!level.rounds.contains(job.id())) continue;
    return absl::StrCat("round ", level.rounds.at(job.id()) - 1, " of job ",
                        job.name(), " has closed on only some shards");
  }
  if (level.colours.empty()) return "some shards have uncommitted records";
  return absl::StrCat("a push of session ", level.colours.begin()->first,
                      " has reached only some of its shards");
}

void Summarize(const v1::Manifest& manifest, v1::SnapshotProgress& progress) {
  uint64_t rows = 0;
  for (const v1::ManifestTable& table : manifest.tables()) rows += table.rows();
  progress.set_rows_total(rows);
  *progress.mutable_warnings() = manifest.warnings();
}

// Writes under one snapshot id. ABORTED means that another attempt may succeed.
class Attempt {
 public:
  Attempt(const SnapshotContext& context, v1::SnapshotProgress& progress)
      : context_(context), progress_(progress) {}

  absl::StatusOr<TakenSnapshot> Run() {
    PARAMO_RETURN_IF_ERROR(Begin());
    absl::Status status = AwaitTurn();
    if (status.ok()) status = CutWhilePaused();
    if (status.ok()) status = AwaitWriters();
    agents_ = nullptr;
    entry_.Yield();
    if (status.ok()) status = Commit();
    if (status.ok()) return taken_;
    // If this fails too, the next snapshot removes the files.
    context_.repository.Abort(id_, absl::Now()).IgnoreError();
    return status;
  }

 private:
  absl::Duration Now() const { return context_.clock.Now(); }

  absl::Status Report(v1::SnapshotProgress::Phase phase,
                      absl::Duration wait = absl::ZeroDuration()) {
    progress_.set_phase(phase);
    return context_.report(progress_, wait);
  }

  absl::Status Begin() {
    PARAMO_RETURN_IF_ERROR(Report(v1::SnapshotProgress::CUTTING));
    PARAMO_RETURN_IF_ERROR(context_.with_core([this](Core& core) {
      taken_.lineage = core.snapshot_history().BeginAttempt(core.cluster_id(),
                                                            id_, absl::Now());
      return absl::OkStatus();
    }));
    PARAMO_RETURN_IF_ERROR(StartManifest());
    PARAMO_ASSIGN_OR_RETURN(
        auto parent,
        context_.repository.Begin({.name = manifest_.name(),
                                   .id = id_,
                                   .lineage = taken_.lineage,
                                   .incremental = !context_.request.full(),
                                   .now = absl::Now(),
                                   .running = context_.attempts.running()}));
    if (parent) parent_ = *std::move(parent);
    return absl::OkStatus();
  }

  absl::Status AwaitTurn() {
    while (!entry_.TryTakeTurn()) {
      PARAMO_RETURN_IF_ERROR(Report(v1::SnapshotProgress::CUTTING, kTurnPoll));
    }
    context_.leveler.ExcuseDelay();
    return absl::OkStatus();
  }

  absl::Status CutWhilePaused() {
    absl::Status status = PauseGroups();
    if (status.ok()) status = HoldConsistentState();
    if (status.ok()) status = Cut();
    ResumeGroups();
    return status;
  }

  absl::Status StartManifest() {
    PARAMO_RETURN_IF_ERROR(context_.with_core([this](Core& core) {
      state_ = core.published();
      return absl::OkStatus();
    }));
    manifest_.Clear();
    manifest_.set_name(context_.request.name());
    manifest_.set_id(id_);
    manifest_.set_request_id(context_.request.request_id());
    manifest_.set_schedule(context_.schedule);
    manifest_.set_cluster_id(state_->cluster_id());
    manifest_.set_shard_count(state_->shard_count());
    manifest_.set_build(kBuild);
    manifest_.set_writer_id(taken_.lineage.writer_id);
    manifest_.set_sequence(taken_.lineage.sequence());
    manifest_.set_coordinator(context_.coordinator);
    PARAMO_ASSIGN_OR_RETURN(taken_.dropped_tables,
                            AddTables(context_.request, *state_, manifest_));
    return absl::OkStatus();
  }

  // Waits for workers that hold parameters to write them to their tables.
  absl::Status PauseGroups() {
    for (const absl::Duration began = Now(); Now() - began < kGroupsTimeout;) {
      bool paused = true;
      PARAMO_RETURN_IF_ERROR(context_.with_core([&](Core& core) {
        core.groups().SetSnapshot(id_);
        for (const auto& group : core.groups().ListPauses()) {
          paused &= group.second.has_value();
        }
        return absl::OkStatus();
      }));
      if (paused) break;
      PARAMO_RETURN_IF_ERROR(
          Report(v1::SnapshotProgress::CUTTING, kGroupsPoll));
    }
    return absl::OkStatus();
  }

  // If this coordinator no longer leads, its request is gone anyway.
  void ResumeGroups() {
    const auto resume = [](Core& core) {
      core.groups().SetSnapshot(0);
      return absl::OkStatus();
    };
    context_.with_core(resume).IgnoreError();
  }

  absl::Status HoldConsistentState() {
    const absl::Duration began = Now();
    while (true) {
      held_at_ = absl::InfiniteDuration();
      absl::Status status = TryHold(Now() - began);
      if (!absl::IsAborted(status)) return status;
      const absl::Duration held = std::min(Now() - held_at_, hold_limit_);
      agents_ = nullptr;
      if (Now() - began > kCutTimeout) {
        return absl::UnavailableError(absl::StrCat(
            "found no consistent cut within ",
            absl::FormatDuration(kCutTimeout), ": ", status.message()));
      }
      progress_.set_error(Printable(status.message(), kErrorBytesMax));
      PARAMO_RETURN_IF_ERROR(Report(v1::SnapshotProgress::CUTTING,
                                    std::max(kRestMin, kRestPerHold * held)));
    }
  }

  absl::Status TryHold(absl::Duration waited) {
    PARAMO_RETURN_IF_ERROR(StartManifest());
    plan_ = InheritLayers(parent_, *state_, manifest_);
    taken_.rewrite =
        DropUnfitLayers(context_.damage, absl::Now() - context_.rewrite_after,
                        plan_, manifest_);
    auto agents = Agents::Connect(*state_, context_.tls);
    if (!agents.ok()) context_.leveler.ExcuseDelay();
    PARAMO_ASSIGN_OR_RETURN(agents_, std::move(agents));
    held_at_ = Now();
    PARAMO_ASSIGN_OR_RETURN(const CutLevel level, LevelShards());
    if (!level.stalled.empty()) {
      manifest_.add_warnings(absl::StrCat(
          level.stalled.size(),
          " client session(s) stopped in the middle of a push; like the "
          "cluster, the snapshot contains only the parts that arrived"));
    }
    return context_.with_core(
        [&](Core& core) { return AddJobs(core, level, waited); });
  }

  // Holds the shards and lets those that lag catch up.
  absl::StatusOr<CutLevel> LevelShards() {
    CutLevel level;
    do {
      v1::HoldRequest request;
      *request.mutable_plan() = plan_;
      request.mutable_colours()->insert(level.colours.begin(),
                                        level.colours.end());
      request.mutable_rounds()->insert(level.rounds.begin(),
                                       level.rounds.end());
      auto reports = agents_->Hold(request);
      if (!reports.ok()) context_.leveler.ExcuseDelay();
      PARAMO_RETURN_IF_ERROR(reports.status());
      bool settled = true;
      for (const v1::HoldReply& report : *reports) {
        if (report.state_version() > state_->version()) return StateChanged();
        settled &= report.state_version() == state_->version();
      }
      DropUntrackedLayers(*reports, plan_, manifest_);
      level = context_.leveler.Assess(*reports, Now());
      if (settled && level.consistent()) return level;
      PARAMO_RETURN_IF_ERROR(
          Report(v1::SnapshotProgress::CUTTING, (Now() - held_at_) / 8));
    } while (Now() - held_at_ < hold_limit_);
    // A longer hold does not help if the same push is missing as last time.
    if (level.consistent() || level.colours != last_level_.colours ||
        level.rounds != last_level_.rounds) {
      hold_limit_ = std::min(2 * hold_limit_, kHoldMax);
    }
    last_level_ = level;
    return absl::AbortedError(DescribeLag(level, *state_));
  }

  absl::Status AddJobs(Core& core, const CutLevel& level,
                       absl::Duration waited) {
    if (!core.IsAt(state_->version())) return StateChanged();
    Groups::Pauses pauses = core.groups().ListPauses();
    for (const auto& [name, step] : pauses) {
      if (step.has_value() || !context_.caller.CheckName(name).ok()) continue;
      manifest_.add_warnings(absl::StrCat(
          "the workers of ", name,
          " did not pause in time; the snapshot has their last checkpoint"));
    }
    for (const auto& [id, job] : core.jobs()) {
      if (job->over() || !context_.caller.CheckName(job->spec().name()).ok()) {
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
        if (waited < kStalledAfter) return absl::AbortedError(problem);
        manifest_.add_warnings(problem + "; a restore skips their batches");
      }
      *manifest_.add_jobs() = CheckpointJob(*job, clock);
    }
    return absl::OkStatus();
  }

  absl::Status Cut() {
    v1::CutRequest request;
    *request.mutable_plan() = plan_;
    request.set_state_version(state_->version());
    request.set_url(context_.request.url());
    request.set_snapshot_id(id_);
    manifest_.set_created_unix_ms(absl::ToUnixMillis(absl::Now()));
    PARAMO_ASSIGN_OR_RETURN(const auto cuts, agents_->Cut(request));
    progress_.set_pause_seconds(absl::ToDoubleSeconds(Now() - held_at_));
    AddCut(cuts, manifest_);
    Summarize(manifest_, progress_);
    return absl::OkStatus();
  }

  absl::Status AwaitWriters() {
    absl::Duration advanced = Now();
    while (true) {
      PARAMO_RETURN_IF_ERROR(Report(v1::SnapshotProgress::WRITING));
      PARAMO_ASSIGN_OR_RETURN(const auto results, agents_->Poll());
      uint64_t rows = 0;
      uint64_t bytes = 0;
      bool done = true;
      for (const v1::PollReply& result : results) {
        rows += result.rows_done();
        bytes += result.bytes_written();
        done &= result.done();
      }
      if (rows != progress_.rows_done() || bytes != progress_.bytes_written()) {
        advanced = Now();
      }
      if (Now() - advanced > kYieldAfter) entry_.Yield();
      progress_.set_rows_done(rows);
      progress_.set_bytes_written(bytes);
      if (!done) continue;
      AddLayers(results, manifest_);
      return absl::OkStatus();
    }
  }

  absl::Status Commit() {
    PARAMO_RETURN_IF_ERROR(Report(v1::SnapshotProgress::COMMITTING));
    manifest_.set_seconds(absl::ToDoubleSeconds(Now() - started_));
    taken_.warnings.assign(manifest_.warnings().begin(),
                           manifest_.warnings().end());
    return context_.repository.Commit(manifest_);
  }

  const SnapshotContext& context_;
  v1::SnapshotProgress& progress_;
  const uint64_t id_ = MakeRandomId();
  AttemptQueue::Entry entry_{context_.attempts, id_};
  const absl::Duration started_ = Now();
  TakenSnapshot taken_;
  v1::Manifest parent_;  // empty if there is none
  absl::Duration hold_limit_ = kHoldFirst;
  CutLevel last_level_;  // of the last hold that timed out

  // Replaced by each TryHold.
  std::shared_ptr<const v1::ClusterState> state_;
  v1::Manifest manifest_;
  v1::CapturePlan plan_;
  std::unique_ptr<Agents> agents_;
  absl::Duration held_at_;
};

// A previous coordinator may have committed the request without reporting it.
bool WasCommitted(const SnapshotContext& context,
                  v1::SnapshotProgress& progress) {
  const auto manifest = context.repository.Load(context.request.name());
  if (!manifest.ok() ||
      manifest->request_id() != context.request.request_id()) {
    return false;
  }
  Summarize(*manifest, progress);
  context.report(progress, absl::ZeroDuration()).IgnoreError();
  return true;
}

}  // namespace

absl::StatusOr<TakenSnapshot> TakeSnapshot(const SnapshotContext& context) {
  absl::Status status;
  for (uint32_t attempt = 1; attempt <= kAttemptsMax; ++attempt) {
    v1::SnapshotProgress progress;
    progress.set_attempt(attempt);
    progress.set_error(Printable(status.message(), kErrorBytesMax));
    absl::StatusOr<TakenSnapshot> taken = Attempt(context, progress).Run();
    if (taken.ok()) return taken;
    status = taken.status();
    if (absl::IsAlreadyExists(status) && WasCommitted(context, progress)) {
      return TakenSnapshot();
    }
    if (!absl::IsAborted(status)) return status;
    LogWarning("snapshot %s, attempt %d: %s", context.request.name(), attempt,
               status.message());
    PARAMO_RETURN_IF_ERROR(
        context.report(progress, kRestMin * (1 << attempt) / 2));
  }
  return absl::UnavailableError(absl::StrCat(
      kAttemptsMax, " attempts failed, the last because ", status.message()));
}

}  // namespace paramo
