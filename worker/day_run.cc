// A job file with `release`: takes the steps of worker/release/day_plan.h until
// the day's version is promoted or refused. Every worker runs all of this.
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/model/version_operations.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/versions/gate.h"
#include "paramo/versions.h"
#include "worker/data/cell_text.h"
#include "worker/day_comparison.h"
#include "worker/job_start.h"
#include "worker/release/day_lock.h"
#include "worker/release/day_plan.h"
#include "worker/release/day_start.h"
#include "worker/step/client_status.h"
#include "worker/worker.h"

namespace paramo {
namespace {

// A day is trained again if its job ends without a result, or its alias moves.
constexpr int kDayTrainingsMax = 3;
// Each training needs a beginning and a publish at most.
constexpr int kLockedStepsMax = 2 * kDayTrainingsMax;

// Borrows its arguments. Threads: one.
class DayRun {
 public:
  DayRun(Cluster& cluster, const versions::Registry& registry,
         const WorkerOptions& options, const DayInput& input,
         const std::atomic<bool>& stop, WorkerEnd& end)
      : cluster_(cluster),
        registry_(registry),
        options_(options),
        job_(options.job),
        input_(input),
        stop_(stop),
        end_(end) {}

  absl::Status Run() {
    while (true) {
      PARAMO_ASSIGN_OR_RETURN(const DayFacts facts,
                              FetchDayFacts(cluster_, registry_, job_, input_));
      const DayStep step = ChooseDayStep(facts);
      if (step == DayStep::kNone) return Finish(facts);
      if (step == DayStep::kRefuse) {
        return Refuse(facts.result, facts.standing.refusal);
      }
      if (step == DayStep::kPromote && !job_.release.promotes &&
          !input_.is_accepted) {
        return LeaveUnpromoted(facts);
      }
      if (step != DayStep::kPromote && turn_ == nullptr) {
        PARAMO_RETURN_IF_ERROR(TakeTurn());
        continue;  // another day may have ended meanwhile
      }
      if (step == DayStep::kBegin || step == DayStep::kTrain) {
        PARAMO_RETURN_IF_ERROR(CheckMayTrainAgain(facts));
      }
      PARAMO_RETURN_IF_ERROR(Take(step, facts));
    }
  }

 private:
  struct Training {
    absl::Status status;
    bool joined_begun_run = false;
  };

  // Keeps other days from the model until this one is promoted or refused.
  absl::Status TakeTurn() {
    const std::string identity =
        absl::StrCat("day ", input_.day.Label(), " (",
                     absl::Hex(input_.fingerprint, absl::kZeroPad16), ")");
    PARAMO_ASSIGN_OR_RETURN(turn_,
                            DayLock::TakeTurn(cluster_, job_, identity, stop_));
    return absl::OkStatus();
  }

  absl::Status Take(DayStep step, const DayFacts& facts) {
    if (step == DayStep::kBegin || step == DayStep::kPublish) {
      // The facts must be fetched again, because a peer may have done the step.
      if (lock_ == nullptr) {
        PARAMO_ASSIGN_OR_RETURN(lock_, DayLock::Take(cluster_, job_, stop_));
        return absl::OkStatus();
      }
      if (++locked_steps_ > kLockedStepsMax) {
        return absl::AbortedError(absl::StrCat(
            "model ", job_.table_prefix,
            " keeps changing or stays damaged; run one day at a time, and see "
            "`paramo cluster losses`"));
      }
      absl::Status status =
          step == DayStep::kBegin ? Begin(facts) : Publish(facts);
      lock_ = nullptr;
      return status;
    }
    lock_ = nullptr;
    if (step == DayStep::kPromote) return Promote(facts);
    Train(facts);
    return stop_ ? last_training_->status : absl::OkStatus();
  }

  // Returns why this worker's last training has left the day unfinished, unless
  // a change of the job or the model under this worker can explain that.
  absl::Status CheckMayTrainAgain(const DayFacts& facts) {
    if (!last_training_) return absl::OkStatus();
    const Training last = *std::exchange(last_training_, std::nullopt);
    absl::Status status = last.status;
    if (facts.has_begun_training() && !facts.run.error.empty()) {
      status.Update(
          absl::AbortedError("the run has failed: " + facts.run.error));
      return status;
    }
    if (status.ok() && facts.job && facts.job->phase == JobPhase::kStopped) {
      return absl::CancelledError(absl::StrCat(
          "job ", job_.job, " was stopped, so the day is unfinished"));
    }
    const bool may_be_race =
        (absl::IsFailedPrecondition(status) || absl::IsAlreadyExists(status)) &&
        (last.joined_begun_run || ChooseDayStep(facts) == DayStep::kBegin);
    if (!status.ok() && !may_be_race) return status;
    status.Update(absl::AbortedError("the run has left no result to promote"));
    if (trainings_ == kDayTrainingsMax) return status;
    LogWarning("starting the day again: %s", ToString(status));
    return absl::OkStatus();
  }

  absl::Status Begin(const DayFacts& facts) {
    PARAMO_RETURN_IF_ERROR(registry_.CheckCanAdd());
    PARAMO_RETURN_IF_ERROR(
        Annotate(model::CheckMayPublish(cluster_, job_.table_prefix, registry_),
                 "release.store"));
    return BeginDay(cluster_, job_, facts, WhileLocked(), stop_);
  }

  void Train(const DayFacts& facts) {
    WorkerOptions options = options_;
    if (!input_.is_accepted) options.job.release.accepted_day.clear();
    versions::DayList days = facts.standing.days;
    days.Add(input_.day);
    options.job.run = {.day = facts.day,
                       .days_record = FormatDayList(days),
                       .columns = input_.data.columns};
    end_.is_reported = false;
    last_training_ = Training{RunDataParallel(options, stop_, end_.is_reported),
                              facts.has_begun_training()};
    ++trainings_;
    FaultPoint("worker.day.trained");
  }

  absl::Status Publish(const DayFacts& facts) {
    absl::Status status = AwaitIdleJob(cluster_, job_.job, stop_);
    if (!status.ok()) return status;
    const auto metrics =
        CompareWithAliasVersion(cluster_, job_, facts.standing);
    if (!metrics.ok()) return ReportEnd(facts.run.id, metrics.status());
    const Result<VersionInfo> version =
        PublishModel(cluster_, job_.table_prefix,
                     {.store = job_.release.store,
                      .metrics = *metrics,
                      .progress = WhileLocked(),
                      .make_default = true});
    if (!version.ok()) {
      return ReportEnd(facts.run.id, FromClient(version.status()));
    }
    for (const std::string& warning : version->warnings) {
      LogWarning("%s", warning);
    }
    LogInfo("published version %d of model %s", version->number,
            job_.table_prefix);
    return absl::OkStatus();
  }

  absl::Status Promote(const DayFacts& facts) {
    const versions::Version& version = *facts.result;
    const DayStanding& standing = facts.standing;
    if (!input_.is_accepted) PARAMO_RETURN_IF_ERROR(PassGate(facts));
    // `from` keeps the consent from applying to a later state of the alias.
    const Result<AliasChange> change =
        ModelVersions(job_.table_prefix, job_.release.store)
            .Promote(
                absl::StrCat(version.number),
                {.alias = job_.release.alias,
                 .notes = input_.is_accepted ? "--accept" : "",
                 .force = input_.is_accepted,
                 .change_days = input_.is_accepted || standing.is_new_model,
                 .from = standing.start ? standing.start->number : 0});
    if (change.status().code() == Code::kAborted &&
        ++lost_promotions_ <= kDayTrainingsMax) {
      return absl::OkStatus();
    }
    if (!change.ok()) {
      return ReportEnd(version.run_id, FromClient(change.status()));
    }
    for (const std::string& warning : change->warnings) {
      LogWarning("%s", warning);
    }
    return absl::OkStatus();
  }

  absl::Status PassGate(const DayFacts& facts) {
    const versions::GateVerdict verdict =
        JudgeVersion(facts.standing.list, job_.release.alias, *facts.result);
    if (!verdict.notice.empty()) LogWarning("%s", verdict.notice);
    if (verdict.refusal.empty()) return absl::OkStatus();
    return Refuse(
        facts.result,
        absl::StrCat(
            verdict.refusal,
            ". If the day is right, repeat the command with `--accept ",
            input_.day.Label(),
            "`. `paramo model promote` with --force works only until "
            "another day is promoted"));
  }

  absl::Status LeaveUnpromoted(const DayFacts& facts) {
    lock_ = nullptr;
    PARAMO_RETURN_IF_ERROR(PassGate(facts));
    const versions::Version& version = *facts.result;
    LogInfo(
        "the day is done: version %d of model %s has passed the gate, and "
        "awaits `paramo model promote`",
        version.number, job_.table_prefix);
    ReportEnd(version.run_id, absl::OkStatus()).IgnoreError();
    return WriteResult({.version = version.number, .metrics = version.metrics});
  }

  absl::Status Refuse(const std::optional<versions::Version>& version,
                      const std::string& reason) {
    lock_ = nullptr;
    end_.is_refused = true;
    DayResult result = {.refusal = reason};
    if (version) {
      result.version = version->number;
      result.metrics = version->metrics;
    }
    if (const absl::Status written = WriteResult(result); !written.ok()) {
      LogWarning("%s", written.message());
    }
    return ReportEnd(version ? version->run_id : 0,
                     absl::FailedPreconditionError(reason));
  }

  absl::Status Finish(const DayFacts& facts) {
    lock_ = nullptr;
    const versions::Version& version = *facts.standing.start;
    LogInfo("the day is done: %s of model %s is version %d, which has day %s",
            job_.release.alias, job_.table_prefix, version.number,
            input_.day.Label());
    const bool is_own = facts.standing.is_last;
    ReportEnd(is_own ? version.run_id : 0, absl::OkStatus()).IgnoreError();
    DayResult result = {.version = version.number, .is_promoted = true};
    if (is_own) result.metrics = version.metrics;
    return WriteResult(result);
  }

  absl::Status WriteResult(DayResult result) const {
    if (options_.json_file.empty()) return absl::OkStatus();
    result.day = input_.day.Label();
    return Annotate(WriteDayResult(options_, result), "--json");
  }

  // Tells the history, and returns `status`.
  absl::Status ReportEnd(uint64_t run_id, absl::Status status) {
    if (absl::IsCancelled(status)) return status;
    end_.is_reported = true;
    (void)Job::ReportEnd(cluster_, job_.job, RunNameOf(job_, run_id),
                         status.ok() ? "" : ToString(WithoutCells(status)));
    return status;
  }

  ProgressCallback WhileLocked() const {
    return
        [this](const SnapshotProgress&) { return !stop_ && lock_->is_held(); };
  }

  Cluster& cluster_;
  const versions::Registry& registry_;
  const WorkerOptions& options_;
  const JobFile& job_;
  const DayInput& input_;
  const std::atomic<bool>& stop_;
  WorkerEnd& end_;
  std::unique_ptr<DayLock> turn_;
  std::unique_ptr<DayLock> lock_;
  std::optional<Training> last_training_;  // until CheckMayTrainAgain
  int trainings_ = 0;
  int locked_steps_ = 0;
  int lost_promotions_ = 0;
};

}  // namespace

absl::Status RunDay(const WorkerOptions& options, const std::atomic<bool>& stop,
                    WorkerEnd& end) {
  const JobFile& job = options.job;
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectTrainer(options, stop));
  (void)Job::ReportStart(*cluster, job.job, RunNameOf(job));
  const auto registry =
      versions::Registry::Open(job.release.store, job.table_prefix);
  PARAMO_RETURN_IF_ERROR(Annotate(registry.status(), "release.store"));
  PARAMO_ASSIGN_OR_RETURN(const DayInput input, IdentifyDay(*registry, job));
  if (!job.release.accepted_day.empty() && !input.is_accepted) {
    LogWarning("--accept has no effect, because this day is %s",
               input.day.Label());
  }
  return DayRun(*cluster, *registry, options, input, stop, end).Run();
}

}  // namespace paramo
