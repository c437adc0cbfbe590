#include "worker/parallel/parallel_trainer.h"

#include <algorithm>
#include <cmath>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"
#include "worker/step/state_scope.h"

namespace paramo {

absl::Status ParallelTrainer::Train() {
  while (true) {
    absl::Status status = RunGeneration();
    if (!absl::IsAborted(status)) return status;
    PARAMO_RETURN_IF_ERROR(CheckJob());
    PARAMO_RETURN_IF_ERROR(FromClient(group_->Reform(0)));
  }
}

bool ParallelTrainer::interrupted() const {
  return stepping_ ? !job_.member() : GroupTrainer::interrupted();
}

absl::Status ParallelTrainer::RunGeneration() {
  PARAMO_ASSIGN_OR_RETURN(const bool finished, AwaitWorkers(file_.workers));
  if (finished) return absl::OkStatus();
  ModelPart part(file_, tables_, *group_);
  absl::Status status = TrainPart(part);
  stepping_ = false;
  // Any other failure of a transfer has already ended the generation.
  if (absl::IsInvalidArgument(status)) group_->Abort();
  if (absl::IsAborted(status) && CheckJob().ok()) {
    const Status cause = group_->status();
    LogWarning("pausing until all %d workers are present: %s", file_.workers,
               cause.ok() ? std::string(status.message()) : cause.message());
  }
  return status;
}

absl::Status ParallelTrainer::TrainPart(ModelPart& part) {
  const StateScope scope(job_, WorkerState::kStarting);
  PARAMO_RETURN_IF_ERROR(part.Connect(file_));
  PartCheckpoint store(checkpoint_, tables_, job_, part);
  ParallelStep work(options_, part);
  PARAMO_ASSIGN_OR_RETURN(uint64_t step, store.Load());
  LogInfo("%s at step %d, with state from the cluster", part.layout.ToString(),
          step);
  stepping_ = true;
  while (const std::optional<uint64_t> epoch = work.EpochOf(step)) {
    PARAMO_ASSIGN_OR_RETURN(const Requests requests, RunStep(work, step++));
    job_.SetState(WorkerState::kSaving);
    if (requests.snapshot || requests.stop) {
      PARAMO_RETURN_IF_ERROR(store.Publish(step));
    } else if (step % file_.checkpoint_steps == 0) {
      PARAMO_RETURN_IF_ERROR(store.Save(step));
    }
    if (requests.snapshot && group_->rank() == 0) group_->AwaitSnapshot(step);
    if (requests.stop) return absl::AbortedError("a worker was asked to stop");
    if (work.EpochOf(step) > epoch) {
      PARAMO_RETURN_IF_ERROR(EndEpoch(work, store, step));
    }
  }
  if (step_time_ > absl::ZeroDuration()) {
    LogInfo("idle for %.1f%% of %.3f s in steps",
            100 * (1 - absl::FDivDuration(compute_time_, step_time_)),
            absl::ToDoubleSeconds(step_time_));
  }
  return EndEpoch(work, store, step);
}

absl::StatusOr<ParallelTrainer::Requests> ParallelTrainer::RunStep(
    ParallelStep& work, uint64_t step) {
  const absl::Duration began = time_.Now();
  job_.SetState(WorkerState::kBusy);
  PARAMO_ASSIGN_OR_RETURN(auto outcome, work.Train(step));
  job_.SetState(WorkerState::kAwaitsWorkers);
  const absl::Duration trained = time_.Now();
  const bool pending = group_->rank() == 0 && group_->snapshot_pending();
  double sums[] = {outcome.loss, pending ? 1.0 : 0.0,
                   CheckJob().ok() ? 0.0 : 1.0};
  PARAMO_RETURN_IF_ERROR(
      FromClient(group_->AllReduce(sums, sums, ReduceOp::kSum)));
  const auto [loss, snapshots, stops] = sums;
  if (!std::isfinite(loss)) {
    return absl::OutOfRangeError(
        absl::StrCat("the loss or an update is not finite at step ", step,
                     "; lower optimizer.lr in the job file"));
  }
  const absl::Duration now = time_.Now();
  outcome.times.Add(StepPhase::kWait, trained, now);
  step_time_ += now - began;
  compute_time_ += outcome.times.compute;
  if (step >= counted_steps_) progress_.examples += outcome.examples;
  counted_steps_ = std::max(counted_steps_, step + 1);
  progress_.clock = step;
  progress_.steps = step + 1;
  shown_progress_.AddStep(work.EpochsBefore(step), outcome.examples, loss);
  meter_.Add(now, loss, now - began, outcome.times);
  ReportIfDue();
  return Requests{snapshots > 0, stops > 0};
}

// The final metric marks the job as finished, so the weights file comes first.
absl::Status ParallelTrainer::EndEpoch(ParallelStep& work,
                                       PartCheckpoint& store, uint64_t step) {
  const uint64_t epochs_done = work.EpochOf(step).value_or(file_.epochs);
  const bool leads = group_->rank() == 0;
  PARAMO_RETURN_IF_ERROR(store.Publish(step));
  if (leads && epochs_done == file_.epochs && !options_.weights_file.empty()) {
    PARAMO_RETURN_IF_ERROR(PartCheckpoint::Export(
        tables_, options_.work->model->tensors(), options_.weights_file));
  }
  job_.SetState(WorkerState::kEvaluating);
  PARAMO_ASSIGN_OR_RETURN(progress_.metric, work.Evaluate());
  progress_.metric_name = options_.work->metric_name;
  progress_.metric_epoch = static_cast<double>(epochs_done);
  if (leads) {
    LogInfo("after epoch %d of %d: %s %.4f", epochs_done, file_.epochs,
            progress_.metric_name, progress_.metric);
  }
  return absl::OkStatus();
}

}  // namespace paramo
