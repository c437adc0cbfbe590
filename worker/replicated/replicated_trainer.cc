#include "worker/replicated/replicated_trainer.h"

#include <algorithm>
#include <utility>

#include "absl/time/clock.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"
#include "worker/step/progress.h"

namespace paramo {
namespace {

constexpr absl::Duration kReportInterval = absl::Milliseconds(100);
constexpr absl::Duration kWorkersPoll = absl::Milliseconds(20);

bool IsTransient(const absl::Status& status) {
  return absl::IsUnavailable(status) || absl::IsDeadlineExceeded(status);
}

}  // namespace

ReplicatedTrainer::ReplicatedTrainer(const TrainerOptions& options,
                                     const Checkpoint& checkpoint)
    : options_(options),
      file_(options.work->job),
      job_(*options.job),
      checkpoint_(checkpoint),
      stats_at_start_(job_.stats()),
      work_(options, [this] { return Check(); }) {}

absl::StatusOr<Trainer::Ending> ReplicatedTrainer::Run(
    Cluster& cluster, const GroupOptions& network) {
  absl::Status status = MeetAt("start");
  if (status.ok()) {
    status = Join(cluster, network);
    // Joining the job again would not fix a wrong address.
    if (!status.ok() && CheckJob().ok()) return status;
  }
  if (status.ok()) status = Train();
  if (absl::IsCancelled(CheckJob())) SaveBeforeStopping();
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

absl::Status ReplicatedTrainer::Join(Cluster& cluster, GroupOptions options) {
  options.name = file_.job;
  options.max_size = file_.workers;
  options.joins_snapshots = true;
  options.rank = job_.rank();
  // The job fences a silent rank 0 before the group replaces it.
  options.lease = JobSpec().lease * 3 / 2;
  options.timeout = kJobTimeoutDefault;
  options.interrupted = [this] { return !CheckJob().ok(); };
  options.log = [](const std::string& line) { LogWarning("%s", line); };
  auto joined = Group::Join(cluster, std::move(options));
  if (!joined.ok()) return FromClient(joined.status());
  group_ = *std::move(joined);
  return absl::OkStatus();
}

// The group's step is this worker's plus one; 0 means that it has no state.
absl::Status ReplicatedTrainer::Train() {
  while (true) {
    absl::Status status = RunGeneration();
    if (!absl::IsAborted(status)) return status;
    if (step_)
      LogWarning("re-forming at step %d: %s", *step_,
                 group_->status().message());
    PARAMO_RETURN_IF_ERROR(FromClient(group_->Reform(step_ ? *step_ + 1 : 0)));
  }
}

absl::Status ReplicatedTrainer::RunGeneration() {
  if (group_->step() == 0) {
    PARAMO_ASSIGN_OR_RETURN(const bool finished, AwaitWorkers());
    if (finished) return absl::OkStatus();
  }
  PARAMO_RETURN_IF_ERROR(Synchronize());
  while (const std::optional<uint64_t> epoch = work_.EpochOf(*step_)) {
    PARAMO_RETURN_IF_ERROR(Check());
    const absl::Duration began = time_.Now();
    PARAMO_ASSIGN_OR_RETURN(auto outcome, work_.Compute(*group_, *step_));
    if (group_->rank() == 0) PARAMO_RETURN_IF_ERROR(Lead(*epoch));
    const absl::Duration applying = time_.Now();
    PARAMO_RETURN_IF_ERROR(work_.Apply(*step_));
    outcome.times.Add(StepPhase::kCompute, applying, time_.Now());
    progress_.clock = (*step_)++;
    progress_.examples += outcome.examples;
    const absl::Duration now = time_.Now();
    if (outcome.examples > 0)
      meter_.Add(now, outcome.loss, now - began, outcome.times);
    if (now - reported_at_ >= kReportInterval) Report();
  }
  return Finish();
}

// Waits for all live members of the job, so that runs sum in the same order.
// Returns true if other workers have already finished the job.
absl::StatusOr<bool> ReplicatedTrainer::AwaitWorkers() {
  while (true) {
    PARAMO_RETURN_IF_ERROR(Check());
    const Result<JobReport> report = job_.Describe();
    PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
    if (report->metric_epoch >= static_cast<double>(file_.epochs)) return true;
    const auto live =
        std::ranges::count_if(report->workers, &WorkerReport::live);
    if (live <= group_->size()) return false;
    absl::SleepFor(kWorkersPoll);
  }
}

// Gives every rank the state of the most advanced one, or of the checkpoint.
absl::Status ReplicatedTrainer::Synchronize() {
  const bool from_peer = group_->step() > 0;
  const uint32_t source = group_->source();
  if (!from_peer && group_->rank() == source) {
    PARAMO_ASSIGN_OR_RETURN(step_, checkpoint_.Load(work_.replica()));
  }
  int64_t step[] = {static_cast<int64_t>(step_.value_or(0))};
  PARAMO_ASSIGN_OR_RETURN(const uint64_t first, work_.Distribute(*group_));
  PARAMO_RETURN_IF_ERROR(FromClient(group_->Broadcast(step, source)));
  PARAMO_RETURN_IF_ERROR(
      FromClient(group_->Broadcast(work_.replica().state(), source)));
  step_ = std::max<uint64_t>(step[0], first);
  if (std::cmp_less(step[0], first)) {
    LogWarning(
        "the embeddings are at step %d; the dense layers continue from their "
        "state of step %d",
        first, step[0]);
  }
  LogInfo("generation %d: rank %d of %d at step %d, with state from %s",
          group_->generation(), group_->rank(), group_->size(), *step_,
          from_peer ? "a worker" : "the cluster");
  return absl::OkStatus();
}

// Rank 0's duties between Compute and Apply. All ranks have pushed the previous
// step and this rank holds back the current round, so the embeddings are at the
// same step as the replica.
absl::Status ReplicatedTrainer::Lead(uint64_t epoch) {
  const uint64_t step = *step_;
  if (step < work_.first_step()) return absl::OkStatus();
  absl::Status status;
  if (group_->snapshot_pending()) {
    status = checkpoint_.Publish(job_, work_.replica(), step);
    if (status.ok()) group_->AwaitSnapshot(step);
  }
  if (step > 0 && epoch > work_.EpochOf(step - 1)) {
    status.Update(Evaluate(epoch));
  } else if (step > 0 && step % file_.checkpoint_steps == 0) {
    status.Update(checkpoint_.Save(job_, work_.replica(), step));
  }
  if (!IsTransient(status)) return status;
  LogWarning("skipping the checkpoint of step %d: %s", step, ToString(status));
  return absl::OkStatus();
}

absl::Status ReplicatedTrainer::Evaluate(uint64_t epochs_done) {
  PARAMO_RETURN_IF_ERROR(checkpoint_.Publish(job_, work_.replica(), *step_));
  PARAMO_RETURN_IF_ERROR(work_.LoadModel(*step_));
  PARAMO_ASSIGN_OR_RETURN(const double metric, options_.step->Evaluate());
  PARAMO_RETURN_IF_ERROR(options_.work->device_status());
  progress_.metric = metric;
  progress_.metric_name = options_.work->metric_name;
  progress_.metric_epoch = static_cast<double>(epochs_done);
  LogInfo("after epoch %d of %d: %s %.4f", epochs_done, file_.epochs,
          progress_.metric_name, progress_.metric);
  return absl::OkStatus();
}

// The other ranks stay until they have the metric, in case rank 0 dies.
absl::Status ReplicatedTrainer::Finish() {
  PARAMO_RETURN_IF_ERROR(work_.Flush(*step_));
  const std::span<float> barrier;
  PARAMO_RETURN_IF_ERROR(FromClient(group_->AllGather(barrier, barrier)));
  if (group_->rank() == 0) {
    PARAMO_RETURN_IF_ERROR(Evaluate(file_.epochs));
    if (!options_.weights_file.empty()) {
      PARAMO_RETURN_IF_ERROR(options_.step->Save(options_.weights_file));
    }
  }
  PARAMO_RETURN_IF_ERROR(
      FromClient(group_->Broadcast(std::span(&progress_.metric, 1), 0)));
  progress_.metric_name = options_.work->metric_name;
  progress_.metric_epoch = static_cast<double>(file_.epochs);
  return absl::OkStatus();
}

void ReplicatedTrainer::SaveBeforeStopping() {
  if (!step_ || !job_.member()) return;
  work_.Flush(*step_).IgnoreError();  // leaving the job waits for the response
  if (group_->rank() != 0) return;
  const absl::Status status =
      checkpoint_.Publish(job_, work_.replica(), *step_);
  if (!status.ok())
    LogWarning("cannot save step %d: %s", *step_, ToString(status));
}

absl::Status ReplicatedTrainer::MeetAt(const std::string& barrier) {
  while (true) {
    PARAMO_RETURN_IF_ERROR(CheckJob());
    absl::Status status =
        FromClient(job_.Barrier(barrier, std::chrono::seconds(2)));
    if (absl::IsNotFound(status))
      return absl::FailedPreconditionError(status.message());
    if (!IsTransient(status)) return status;
    LogInfo("still at barrier %s: %s", barrier, status.message());
  }
}

absl::Status ReplicatedTrainer::CheckJob() const {
  if (*options_.stop || job_.phase() == JobPhase::kStopped) {
    return absl::CancelledError("asked to stop");
  }
  return job_.member() ? absl::OkStatus()
                       : absl::FailedPreconditionError("the lease has expired");
}

absl::Status ReplicatedTrainer::Check() const {
  PARAMO_RETURN_IF_ERROR(CheckJob());
  return group_ == nullptr ? absl::OkStatus() : FromClient(group_->status());
}

void ReplicatedTrainer::Report() {
  reported_at_ = time_.Now();
  UpdateProgress(meter_.Summarize(reported_at_), stats_at_start_, job_.stats(),
                 progress_);
  progress_.push_bytes += group_->bytes_sent();
  job_.Report(progress_);
}

}  // namespace paramo
