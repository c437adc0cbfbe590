#include "client/cli/commands/run_wait.h"

#include <algorithm>
#include <cstdint>
#include <optional>
#include <utility>

#include "absl/status/statusor.h"
#include "absl/strings/str_cat.h"
#include "client/cli/cluster_health.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/config/config.h"
#include "common/text/unicode.h"
#include "paramo/v1/control.pb.h"

namespace paramo::cli {
namespace {

constexpr std::chrono::minutes kLeaveTime(1);

struct RunEnd {
  int exit_status = kExitOk;
  std::string text;  // follows the job's name
};

RunEnd FinishedEnd() { return {kExitOk, "has finished"}; }

RunEnd StoppedEnd() { return {kExitFailure, "was stopped"}; }

RunEnd FailedEnd(const std::string& error) {
  return {kExitRunFailed, "has failed: " + Readable(error, 2 * kErrorBytesMax)};
}

std::optional<RunEnd> FindEndOfRun(const v1::Run& run) {
  switch (run.state()) {
    case v1::Run::FINISHED:
      return FinishedEnd();
    case v1::Run::STOPPED:
      return StoppedEnd();
    case v1::Run::FAILED:
      return FailedEnd(run.error());
    default:
      return std::nullopt;
  }
}

// For a job without live workers.
std::optional<RunEnd> FindEndOfJob(const v1::JobReport& job) {
  const v1::JobPhase phase = job.state().phase();
  // A launcher may stop the job as soon as its workers have failed.
  if (phase == v1::JOB_PHASE_FAILED || !job.error().empty()) {
    return FailedEnd(job.error());
  }
  if (phase == v1::JOB_PHASE_STOPPED) return StoppedEnd();
  if (phase == v1::JOB_PHASE_DONE) {
    const bool run_goes_on =
        std::ranges::any_of(job.workers(), &v1::WorkerProgress::reports_end,
                            &v1::WorkerReport::progress);
    if (run_goes_on) return std::nullopt;
    return FinishedEnd();
  }
  if (job.replaced_by().empty()) return std::nullopt;
  return RunEnd{kExitFailure, "was replaced by job " + job.replaced_by()};
}

uint64_t FindLastSession(const v1::JobReport& job) {
  uint64_t session = 0;
  for (const v1::Member& member : job.state().members()) {
    session = std::max<uint64_t>(session, member.session());
  }
  return session;
}

// Returns an empty run, which has not ended, if the job has none.
absl::StatusOr<v1::Run> FetchNewestRun(client::Control& control,
                                       const std::string& job) {
  v1::ListRunsRequest request;
  request.set_name(job);
  request.set_only_newest(true);
  const auto reply = control.ListRuns(request, kStatsTime);
  PARAMO_RETURN_IF_ERROR(reply.status());
  const auto& runs = (*reply)->runs();
  const auto newest = std::find_if(runs.rbegin(), runs.rend(),
                                   [&](auto& run) { return run.job() == job; });
  return newest == runs.rend() ? v1::Run() : *newest;
}

}  // namespace

RunWait::RunWait(std::string name, Earlier earlier)
    : name_(std::move(name)), earlier_(earlier) {}

// The next command of a script may need the workers to be gone, but a notebook
// can stay in a stopped job.
bool RunWait::HasLeavingTakenTooLong() {
  const auto now = std::chrono::steady_clock::now();
  if (!leave_deadline_) leave_deadline_ = now + kLeaveTime;
  return now >= *leave_deadline_;
}

absl::Status RunWait::CheckFinished(client::Control& control) {
  // In this order, a run that ends between the requests is not an earlier one.
  PARAMO_ASSIGN_OR_RETURN(const v1::Run run, FetchNewestRun(control, name_));
  const auto found = control.DescribeJob(name_, kStatsTime);
  if (!absl::IsNotFound(found.status())) PARAMO_RETURN_IF_ERROR(found.status());
  const v1::JobReport& job =
      found.ok() ? **found : v1::JobReport::default_instance();
  // Workers evaluate and save after the last batch.
  const auto live =
      std::ranges::count_if(job.workers(), &v1::WorkerReport::live);
  const std::optional<RunEnd> of_run = FindEndOfRun(run);
  std::optional<RunEnd> end = live == 0 ? FindEndOfJob(job) : std::nullopt;
  const bool is_first = !std::exchange(has_looked_, true);
  const RunAttempt run_attempt = {run.id(), run.ended()};
  const JobAttempt job_attempt = {job.state().id(), FindLastSession(job)};
  if (is_first && of_run) earlier_run_ = run_attempt;
  if (is_first && end) earlier_job_ = job_attempt;
  bool is_earlier = earlier_job_ == job_attempt;

  if (live > 0 && job.state().phase() == v1::JOB_PHASE_STOPPED) {
    if (!HasLeavingTakenTooLong()) {
      return absl::UnavailableError(absl::StrCat(
          "job ", name_, " was stopped, and its workers have not left"));
    }
    end = StoppedEnd();
    is_earlier = false;
  }
  if (live == 0 && of_run && !run.is_outdated()) {
    end = of_run;
    is_earlier = earlier_run_ == run_attempt;
  }
  if (!end) {
    PARAMO_RETURN_IF_ERROR(found.status());
    return absl::UnavailableError(
        absl::StrCat("job ", name_, " has not finished, and has ", live,
                     live == 1 ? " live worker" : " live workers"));
  }
  if (is_earlier) {
    if (!is_first || earlier_ == Earlier::kSkip) {
      return absl::UnavailableError(
          absl::StrCat("the next run of job ", name_, " has not started"));
    }
    if (earlier_ == Earlier::kRefuse) {
      return absl::FailedPreconditionError(absl::StrCat(
          "job ", name_,
          " was over before this wait; to wait for its next run, add "
          "`--earlier-run skip`, or to take that result, `--earlier-run "
          "accept`. The job ",
          end->text));
    }
  }
  if (end->exit_status == kExitOk) return absl::OkStatus();
  has_failed_ = end->exit_status == kExitRunFailed;
  return absl::AbortedError(absl::StrCat("job ", name_, " ", end->text));
}

}  // namespace paramo::cli
