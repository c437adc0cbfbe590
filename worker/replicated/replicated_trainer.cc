#include "worker/replicated/replicated_trainer.h"

#include <algorithm>
#include <utility>

#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"
#include "worker/step/progress.h"
#include "worker/step/state_scope.h"

namespace paramo {

ReplicatedTrainer::ReplicatedTrainer(const TrainerOptions& options,
                                     const Checkpoint& checkpoint)
    : GroupTrainer(options),
      checkpoint_(checkpoint),
      work_(options, [this] { return CheckDuringStep(); }) {}

absl::Status ReplicatedTrainer::Train() {
  absl::Status status = RunGenerations();
  if (absl::IsCancelled(CheckJob()) || absl::IsResourceExhausted(status)) {
    SaveBeforeStopping();
  }
  grace_.set_training(false);
  return status;
}

bool ReplicatedTrainer::interrupted() const {
  return !grace_.Filter(CheckJob()).ok();
}

absl::Status ReplicatedTrainer::CheckDuringStep() const {
  PARAMO_RETURN_IF_ERROR(grace_.Filter(CheckJob()));
  return group_ == nullptr ? absl::OkStatus() : FromClient(group_->status());
}

// The group's step is this worker's plus one; 0 means that it has no state.
absl::Status ReplicatedTrainer::RunGenerations() {
  while (true) {
    absl::Status status = RunGeneration();
    if (!absl::IsAborted(status)) return status;
    grace_.set_training(false);
    if (absl::Status job = CheckJob(); absl::IsCancelled(job)) return job;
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
  grace_.set_training(true);
  while (const std::optional<uint64_t> epoch = work_.EpochOf(*step_)) {
    PARAMO_RETURN_IF_ERROR(Check());
    const absl::Duration began = time_.Now();
    PARAMO_ASSIGN_OR_RETURN(auto outcome, work_.Compute(*group_, *step_));
    bool snapshot = group_->snapshot_pending();
    PARAMO_RETURN_IF_ERROR(SaveResiduals(*epoch, snapshot));
    if (group_->rank() == 0) PARAMO_RETURN_IF_ERROR(Lead(*epoch, snapshot));
    PARAMO_ASSIGN_OR_RETURN(const bool stops, StopsEarly(*epoch));
    if (stops) return Finish(*epoch);
    const absl::Duration applying = time_.Now();
    PARAMO_RETURN_IF_ERROR(work_.Apply(*step_));
    outcome.times.Add(StepPhase::kCompute, applying, time_.Now());
    progress_.clock = (*step_)++;
    progress_.steps = *step_;
    progress_.examples += outcome.examples;
    shown_progress_.AddStep(work_.EpochsBefore(progress_.clock),
                            outcome.examples, outcome.loss);
    const absl::Duration now = time_.Now();
    if (outcome.examples > 0) {
      options_.WarnIfGpuIsIdle(outcome.times);
      meter_.Add(now, outcome.loss, now - began, outcome.times);
    }
    ReportIfDue();
  }
  return Finish(file_.epochs);
}

// Gives every rank the state of the most advanced one, or of the checkpoint.
absl::Status ReplicatedTrainer::Synchronize() {
  const StateScope scope(job_, WorkerState::kStarting);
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
  PARAMO_RETURN_IF_ERROR(LoadResiduals(step[0]));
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

// Residuals of another step than the dense state's would apply gradients twice.
absl::Status ReplicatedTrainer::LoadResiduals(uint64_t step) {
  const ResidualStore* store = options_.residuals;
  if (store == nullptr) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const auto saved, store->FetchStep(job_));
  const bool handed_over = saved == ResidualStore::kAnyStep;
  if (!handed_over && saved != step) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(store->Load(job_, work_.ResidualsAt(*step_)));
  return handed_over ? store->Clear(job_) : absl::OkStatus();
}

// Every rank saves its residuals before rank 0 saves a checkpoint. Replaces
// `snapshot` with rank 0's.
absl::Status ReplicatedTrainer::SaveResiduals(uint64_t epoch, bool& snapshot) {
  if (options_.residuals == nullptr) return absl::OkStatus();
  uint8_t pending[] = {snapshot};
  PARAMO_RETURN_IF_ERROR(FromClient(group_->Broadcast(pending, /*root=*/0)));
  snapshot = pending[0] != 0;
  const uint64_t step = *step_;
  const bool due = step > 0 && (snapshot || epoch > work_.EpochOf(step - 1) ||
                                step % file_.checkpoint_steps == 0);
  if (!due) return absl::OkStatus();
  const StateScope scope(job_, WorkerState::kSaving);
  absl::Status status =
      options_.residuals->Save(job_, step, work_.ResidualsAt(step));
  if (!status.ok()) {
    if (!IsTransient(status)) return status;
    LogWarning("cannot save residuals: %s", ToString(status));
  }
  const std::span<float> barrier;
  return FromClient(group_->AllGather(barrier, barrier));
}

// Rank 0's duties between Compute and Apply. All ranks have pushed the previous
// step and this rank holds back the current round, so the embeddings are at the
// same step as the replica.
absl::Status ReplicatedTrainer::Lead(uint64_t epoch, bool snapshot) {
  const uint64_t step = *step_;
  if (step < work_.first_step()) return absl::OkStatus();
  const StateScope scope(job_, WorkerState::kSaving);
  absl::Status status;
  if (snapshot) {
    status = checkpoint_.Publish(job_, work_.replica(), step);
    if (status.ok()) group_->AwaitSnapshot(step);
  }
  if (step > 0 && epoch > work_.EpochOf(step - 1)) {
    status.Update(Evaluate(epoch, /*is_final=*/false));
    if (status.ok() && options_.early_stopping != nullptr) {
      status = options_.early_stopping->Observe(
          epoch, options_.step->held_out_loss(), step);
    }
    // The other ranks apply this step, so this rank must complete it too.
    if (absl::IsCancelled(status) && *options_.stop) {
      LogWarning("skipping the evaluation after epoch %d", epoch);
      return absl::OkStatus();
    }
  } else if (step > 0 && step % file_.checkpoint_steps == 0) {
    status.Update(checkpoint_.Save(job_, work_.replica(), step));
  }
  if (!IsTransient(status)) return status;
  LogWarning("skipping the checkpoint of step %d: %s", step, ToString(status));
  return absl::OkStatus();
}

// Passes on rank 0's decision in the first step of an epoch.
absl::StatusOr<bool> ReplicatedTrainer::StopsEarly(uint64_t epoch) {
  const EarlyStopping* early = options_.early_stopping;
  if (early == nullptr || *step_ == 0 || epoch == work_.EpochOf(*step_ - 1)) {
    return false;
  }
  uint8_t stops[] = {early->epochs().has_value()};
  PARAMO_RETURN_IF_ERROR(FromClient(group_->Broadcast(stops, /*root=*/0)));
  return stops[0] != 0;
}

absl::Status ReplicatedTrainer::Evaluate(uint64_t epochs_done, bool is_final) {
  const StateScope scope(job_, WorkerState::kEvaluating);
  PARAMO_RETURN_IF_ERROR(checkpoint_.Publish(job_, work_.replica(), *step_));
  PARAMO_RETURN_IF_ERROR(work_.LoadModel(*step_));
  job_.Report(progress_);  // so that the figures get this step
  PARAMO_ASSIGN_OR_RETURN(const double metric, options_.step->Evaluate());
  PARAMO_RETURN_IF_ERROR(options_.work->device_status());
  progress_.metric = metric;
  progress_.metric_name = options_.work->metric_name;
  progress_.metric_epoch = static_cast<double>(epochs_done);
  ReportFigures(*options_.step, kHeldOutFigures, progress_.metric_epoch, job_);
  // The final metric must wait until the model is stored; see Finish.
  if (!is_final) job_.Report(progress_);
  LogInfo("after epoch %d of %d: %s %.4f", epochs_done, file_.epochs,
          progress_.metric_name, progress_.metric);
  return absl::OkStatus();
}

// The other ranks stay until they have the metric, in case rank 0 dies.
absl::Status ReplicatedTrainer::Finish(uint64_t epochs_done) {
  PARAMO_RETURN_IF_ERROR(work_.Flush(*step_));
  const std::span<float> barrier;
  PARAMO_RETURN_IF_ERROR(FromClient(group_->AllGather(barrier, barrier)));
  options_.step->EndTraining();
  if (group_->rank() == 0) {
    const StateScope scope(job_, WorkerState::kSaving);
    if (EarlyStopping* early = options_.early_stopping) {
      // A step is published once, so Evaluate keeps what is restored here.
      PARAMO_RETURN_IF_ERROR(
          checkpoint_.Publish(job_, work_.replica(), *step_));
      PARAMO_RETURN_IF_ERROR(early->RestoreBest(*options_.step));
    }
    const WorkerProgress unevaluated = progress_;
    PARAMO_RETURN_IF_ERROR(Evaluate(epochs_done, /*is_final=*/true));
    absl::Status status = options_.step->Conclude();
    const bool is_concluded = status.ok();
    if (status.ok()) {
      ReportFigures(*options_.step, kStartFigures, progress_.metric_epoch,
                    job_);
      ReportSkippedRows(*options_.work, progress_.metric_epoch, job_);
    }
    if (status.ok() && !options_.weights_file.empty()) {
      status = options_.step->Save(options_.weights_file);
    }
    // The final metric would tell the next worker that nothing is left to do.
    if (!is_concluded || absl::IsCancelled(status)) progress_ = unevaluated;
    PARAMO_RETURN_IF_ERROR(status);
  }
  PARAMO_RETURN_IF_ERROR(
      FromClient(group_->Broadcast(std::span(&progress_.metric, 1), 0)));
  progress_.metric_name = options_.work->metric_name;
  progress_.metric_epoch = static_cast<double>(epochs_done);
  return absl::OkStatus();
}

void ReplicatedTrainer::SaveBeforeStopping() {
  if (!step_ || !job_.member()) return;
  const StateScope scope(job_, WorkerState::kSaving);
  work_.Flush(*step_).IgnoreError();  // leaving the job waits for the response
  absl::Status status;
  if (group_->rank() == 0) {
    status = checkpoint_.Publish(job_, work_.replica(), *step_);
  }
  if (status.ok() && options_.residuals != nullptr) {
    status = options_.residuals->Save(job_, ResidualStore::kAnyStep,
                                      work_.ResidualsAt(*step_));
  }
  if (!status.ok())
    LogWarning("cannot save step %d: %s", *step_, ToString(status));
  // Leaving ends the generation, which would fail the all-reduce of a rank that
  // is still receiving the last step.
  work_.AwaitRanks(*step_, checkpoint_.table()).IgnoreError();
}

}  // namespace paramo
