#include "worker/replicated/group_trainer.h"

#include <algorithm>
#include <utility>

#include "absl/time/clock.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"
#include "worker/step/peer_wait_log.h"
#include "worker/step/progress.h"

namespace paramo {
namespace {

constexpr absl::Duration kReportInterval = absl::Milliseconds(100);
constexpr absl::Duration kWorkersPoll = absl::Milliseconds(20);
constexpr int kPollsPerWarning = 500;  // about 10 s

}  // namespace

GroupTrainer::GroupTrainer(const TrainerOptions& options)
    : options_(options),
      file_(options.work->job),
      job_(*options.job),
      stats_at_start_(job_.stats()) {}

absl::StatusOr<Trainer::Ending> GroupTrainer::Run(Cluster& cluster,
                                                  const GroupOptions& network) {
  // The trainers mark all blocks in which they do not wait for the group.
  job_.SetState(WorkerState::kAwaitsWorkers);
  absl::Status status = MeetAt("start");
  if (status.ok()) {
    status = Join(cluster, network);
    // Joining the job again would not fix a wrong address.
    if (!status.ok() && CheckJob().ok()) return status;
  }
  if (status.ok()) status = Train();
  if (group_ != nullptr) Report();
  group_ = nullptr;
  // The job is done only if its last member leaves cleanly, so this also waits
  // for the lease of a worker that has just died.
  if (status.ok()) status = MeetAt("finished");

  if (status.ok()) return Trainer::Ending::kDone;
  if (absl::IsCancelled(CheckJob())) return Trainer::Ending::kStopped;
  if (job_.member() && !IsTransient(status) &&
      !absl::IsFailedPrecondition(status)) {
    return status;
  }
  LogWarning("leaving the job: %s", ToString(status));
  return Trainer::Ending::kLost;
}

absl::Status GroupTrainer::Join(Cluster& cluster, GroupOptions options) {
  options.name = file_.job;
  options.max_size = file_.workers;
  options.joins_snapshots = true;
  options.takes_over = true;
  options.rank = job_.rank();
  // The job fences a silent rank 0 before the group replaces it. Without
  // --lease, the coordinator applies the same factor.
  options.lease = file_.lease * 3 / 2;
  options.timeout = kJobTimeoutDefault;
  options.interrupted = [this] { return interrupted(); };
  options.log = [](const std::string& line) { LogWarning("%s", line); };
  auto joined = Group::Join(cluster, std::move(options));
  if (!joined.ok()) return FromClient(joined.status());
  group_ = *std::move(joined);
  return absl::OkStatus();
}

absl::StatusOr<bool> GroupTrainer::AwaitWorkers(size_t needed) {
  for (int64_t poll = 1;; ++poll) {
    PARAMO_RETURN_IF_ERROR(Check());
    const Result<JobReport> report = job_.Describe();
    PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
    if (report->metric_epoch >= static_cast<double>(file_.epochs)) return true;
    const auto live =
        std::ranges::count_if(report->workers, &WorkerReport::live);
    if (std::max<size_t>(live, needed) <= group_->size()) return false;
    if (poll % kPollsPerWarning == 0) {
      LogWarning(
          "waiting for workers: %d of %d are present; the job file has "
          "`workers: %d`",
          group_->size(), file_.workers, file_.workers);
    }
    absl::SleepFor(kWorkersPoll);
  }
}

absl::Status GroupTrainer::MeetAt(const std::string& barrier) {
  PeerWaitLog log(file_.job, time_);
  while (true) {
    PARAMO_RETURN_IF_ERROR(CheckJob());
    const Status met = job_.Barrier(barrier, std::chrono::seconds(1));
    absl::Status status = FromClient(met);
    if (absl::IsNotFound(status))
      return absl::FailedPreconditionError(status.message());
    if (!IsTransient(status)) return status;
    log.Note(met.message(), [this] { return job_.Describe(); });
  }
}

bool GroupTrainer::IsTransient(const absl::Status& status) {
  return absl::IsUnavailable(status) || absl::IsDeadlineExceeded(status);
}

absl::Status GroupTrainer::CheckJob() const {
  if (*options_.stop || job_.phase() == JobPhase::kStopped) {
    return absl::CancelledError("asked to stop");
  }
  return job_.member() ? absl::OkStatus()
                       : absl::FailedPreconditionError("the lease has expired");
}

absl::Status GroupTrainer::Check() const {
  PARAMO_RETURN_IF_ERROR(CheckJob());
  return group_ == nullptr ? absl::OkStatus() : FromClient(group_->status());
}

void GroupTrainer::ReportIfDue() {
  if (time_.Now() - reported_at_ >= kReportInterval) Report();
}

void GroupTrainer::Report() {
  reported_at_ = time_.Now();
  UpdateProgress(meter_.Summarize(reported_at_), stats_at_start_, job_.stats(),
                 progress_);
  progress_.push_bytes += group_->bytes_sent();
  job_.Report(progress_);
}

}  // namespace paramo
