// The end of a run, and what is told on the way: evaluation and progress.
#include <algorithm>
#include <chrono>
#include <cmath>
#include <limits>
#include <thread>

#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"
#include "worker/step/progress.h"
#include "worker/step/state_scope.h"
#include "worker/step/stored/staged_weights.h"
#include "worker/step/trainer.h"

namespace paramo {
namespace {

constexpr std::chrono::milliseconds kAskAgain{50};
constexpr uint64_t kFarAhead = uint64_t{1} << 40;
constexpr absl::Duration kReportEvery = absl::Milliseconds(100);
// Stands for the steps after the evaluation that stopped a job early, and tells
// the other workers that the reported metric is the final one.
constexpr double kLastSteps = 0.001;

uint32_t LowestLive(const JobReport& report) {
  uint32_t lowest = std::numeric_limits<uint32_t>::max();
  for (const WorkerReport& worker : report.workers) {
    if (worker.live) lowest = std::min(lowest, worker.worker);
  }
  return lowest;
}

absl::Status CheckNotStopped(const JobReport& report) {
  return report.phase == JobPhase::kStopped
             ? absl::CancelledError("the job was stopped")
             : absl::OkStatus();
}

}  // namespace

// All data of the job is read, by whomever, and every push that carries some
// is acknowledged. Before the weights are final, all rounds with data must be
// closed. The last of them, C, was pushed after round C - 1 had closed, so
// every live worker has ended step C - 1 at least: one more step by each ends
// step C for all, and the barrier tells when that has happened.
absl::Status Trainer::Finish() {
  PARAMO_RETURN_IF_ERROR(SettlePushes());
  if (options_.compression != nullptr) options_.compression->Finish();
  // A stopped job has no more data for anybody either.
  const Result<JobReport> report = job_.Describe();
  if (report.ok()) PARAMO_RETURN_IF_ERROR(CheckNotStopped(*report));
  // Under ssp others may wait for our clock once more: it runs far ahead. What
  // is told of us stays at the last real step, which newcomers start from.
  if (file_.sync.kind == Sync::kSsp) clock_ += kFarAhead;
  if (file_.sync.kind != Sync::kAsync) {
    const uint64_t last_step = progress_.clock;
    StartPush({}, /*examples=*/0, /*data_position=*/0);
    progress_.clock = last_step;
    PARAMO_RETURN_IF_ERROR(SettlePushes());
  }
  PARAMO_RETURN_IF_ERROR(MeetAt("finished"));
  // The pulls that followed a batch get their answers now.
  for (int side = 0; side < CountSides(file_); ++side) {
    PARAMO_RETURN_IF_ERROR(AwaitPull(side));
  }
  work_.EndTraining();
  job_.SetState(WorkerState::kAwaitsWorkers);
  while (!stopping()) {
    ReportProgress();
    PARAMO_ASSIGN_OR_RETURN(const bool ended, TryToEnd());
    if (ended) return absl::OkStatus();
    std::this_thread::sleep_for(kAskAgain);
  }
  return absl::CancelledError("asked to stop");
}

// The lowest live worker evaluates the final weights. The others stay until
// the figure is known: should that worker die, one of them is the lowest.
absl::StatusOr<bool> Trainer::TryToEnd() {
  const Result<JobReport> report = job_.Describe();
  if (!report.ok()) {
    const absl::Status status = FromClient(report.status());
    LogWarning("asking for the final metric: %s", ToString(status));
    if (absl::IsUnavailable(status) || absl::IsDeadlineExceeded(status)) {
      return false;
    }
    return status;
  }
  PARAMO_RETURN_IF_ERROR(CheckNotStopped(*report));
  double epochs = static_cast<double>(file_.epochs);
  if (EarlyStopping* early = options_.early_stopping) {
    PARAMO_RETURN_IF_ERROR(early->Refresh());
    if (early->epochs()) epochs = *early->epochs() + kLastSteps;
  }
  const bool is_lowest = LowestLive(*report) == job_.rank();
  if (report->metric_epoch >= epochs) {
    // As long as this worker is a member, a stop leaves the job unfinished.
    if (is_lowest && file_.classifier() &&
        AwaitsWeights(options_.weights_file)) {
      const StateScope scope(job_, WorkerState::kSaving);
      PARAMO_RETURN_IF_ERROR(work_.Save(options_.weights_file));
    }
    return true;
  }
  if (!is_lowest) return false;
  const StateScope scope(job_, WorkerState::kEvaluating);
  // At a clock that nobody holds up any more.
  if (work_.is_dense()) StartPull(input_, side_, 0);
  PARAMO_RETURN_IF_ERROR(AwaitPull(side_));
  if (options_.early_stopping != nullptr) {
    PARAMO_RETURN_IF_ERROR(options_.early_stopping->RestoreBest(work_));
  }
  PARAMO_RETURN_IF_ERROR(Evaluate(epochs, /*last=*/true));
  if (!options_.weights_file.empty()) {
    PARAMO_RETURN_IF_ERROR(work_.Save(options_.weights_file));
  }
  return true;  // Leave() takes the figure along
}

// With the parameters just pulled, at the step where this worker's data turns
// to the next epoch. A figure on the way: whoever cannot tell who is the
// lowest does without.
absl::Status Trainer::EvaluateIfLowest(uint64_t epochs_done) {
  const Result<JobReport> report = job_.Describe();
  if (!report.ok() || LowestLive(*report) != job_.rank()) {
    return absl::OkStatus();
  }
  // The tables must have all steps of this worker, and must not get one while
  // they are copied.
  if (orders_pulls_) PARAMO_RETURN_IF_ERROR(SettlePushes());
  const StateScope scope(job_, WorkerState::kEvaluating);
  work_.SelectForEvaluation(side_);
  PARAMO_RETURN_IF_ERROR(Evaluate(epochs_done));
  if (options_.early_stopping == nullptr) return absl::OkStatus();
  return options_.early_stopping->Observe(epochs_done, work_.held_out_loss(),
                                          clock_);
}

absl::Status Trainer::Evaluate(double epochs_done, bool last) {
  job_.Report(progress_);  // so that the figures get this step
  std::string copy;
  if (!last && options_.early_stopping != nullptr) {
    PARAMO_ASSIGN_OR_RETURN(copy, options_.early_stopping->CopyCandidate());
  }
  PARAMO_ASSIGN_OR_RETURN(
      const double metric,
      copy.empty() ? work_.Evaluate() : work_.EvaluateCopy(copy));
  PARAMO_RETURN_IF_ERROR(options_.work->device_status());
  if (last) PARAMO_RETURN_IF_ERROR(work_.Conclude());
  progress_.metric = metric;
  progress_.metric_name = options_.work->metric_name;
  progress_.metric_epoch = epochs_done;
  ReportFigures(work_, kHeldOutFigures, epochs_done, job_);
  if (last) ReportFigures(work_, kStartFigures, epochs_done, job_);
  if (last) ReportSkippedRows(*options_.work, epochs_done, job_);
  const bool stopped = epochs_done != std::floor(epochs_done);  // kLastSteps
  LogInfo("after epoch %.0f of %d%s: %s %.4f", epochs_done, file_.epochs,
          last && file_.keep_best ? ", at the best epoch (the final model)"
          : stopped               ? " and the last steps (the final model)"
                                  : "",
          progress_.metric_name, progress_.metric);
  last_report_at_ = -absl::InfiniteDuration();
  ReportProgress();
  return absl::OkStatus();
}

void Trainer::ReportProgress() {
  const absl::Duration now = time_.Now();
  if (now - last_report_at_ < kReportEvery) return;
  last_report_at_ = now;
  UpdateProgress(meter_.Summarize(now), stats_at_start_, job_.stats(),
                 progress_);
  job_.Report(progress_);
}

}  // namespace paramo
