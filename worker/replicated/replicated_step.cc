#include "worker/replicated/replicated_step.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"
#include "worker/step/state_scope.h"

namespace paramo {
namespace {

// Gradients are copied out of the StepWork, so one of its sides is enough.
constexpr int kSide = 0;

absl::Status CheckLoss(const Workload& work, double loss, uint64_t step) {
  PARAMO_RETURN_IF_ERROR(work.device_status());
  if (std::isfinite(loss)) return absl::OkStatus();
  return absl::OutOfRangeError(
      absl::StrCat("the loss is not finite at step ", step,
                   "; lower optimizer.lr in the job file"));
}

}  // namespace

ReplicatedStep::ReplicatedStep(const TrainerOptions& options,
                               std::function<absl::Status()> check)
    : options_(options),
      work_(*options.step),
      lanes_(options.work->job.Plan(options.work->train->examples()),
             options.work->job.workers),
      reader_(*options.work->train, lanes_.plan(), options.work->job.threads,
              std::bind_front(&StepWork::Prepare, options.step)),
      replica_(work_.tensors()),
      reducer_(work_.tensors(), options.work->job.compress) {
  if (options.work->job.strategy == Strategy::kHybrid) {
    embeddings_.emplace(*options.job, std::move(check));
  }
  if (options.work->files.mode == RunFiles::Mode::kRepeat) replica_.Freeze();
  work_.set_gradient_listener([this](size_t first) { AddGradients(first); });
}

ReplicatedStep::~ReplicatedStep() {
  work_.set_gradient_listener([](size_t) {});
}

std::optional<uint64_t> ReplicatedStep::EpochOf(uint64_t step) {
  const std::vector<BatchId> batches = lanes_.At(step);
  if (batches.empty()) return std::nullopt;
  return lanes_.plan().EpochOf(batches[0].data_shard);
}

uint64_t ReplicatedStep::first_step() const {
  return embeddings_ ? options_.job->first_clock() : 0;
}

absl::StatusOr<uint64_t> ReplicatedStep::Distribute(Collective& group) {
  rank_ = group.rank();
  first_steps_.resize(group.size());
  const int64_t own[] = {static_cast<int64_t>(first_step())};
  PARAMO_RETURN_IF_ERROR(FromClient(group.AllGather(own, first_steps_)));
  if (options_.work->train->shares() > 1) {
    shares_.resize(group.size());
    const int64_t share[] = {options_.job->rank()};
    PARAMO_RETURN_IF_ERROR(FromClient(group.AllGather(share, shares_)));
  }
  return std::ranges::min(first_steps_);
}

std::vector<BatchId> ReplicatedStep::OwnBatches(uint64_t step) {
  std::vector<uint32_t> ranks;
  for (uint32_t rank = 0; rank < first_steps_.size(); ++rank) {
    if (std::cmp_less_equal(first_steps_[rank], step)) ranks.push_back(rank);
  }
  const size_t workers = options_.work->job.workers;
  std::vector<BatchId> own;
  for (size_t turn = 0; const BatchId id : lanes_.At(step)) {
    const auto owner = std::ranges::find_if(ranks, [&](uint32_t rank) {
      return !shares_.empty() &&
             std::cmp_equal(shares_[rank], id.data_shard % workers);
    });
    const uint32_t rank =
        owner != ranks.end() ? *owner : ranks[turn++ % ranks.size()];
    if (rank == rank_) own.push_back(id);
  }
  return own;
}

absl::StatusOr<ReplicatedStep::Outcome> ReplicatedStep::Compute(
    Collective& group, uint64_t step) {
  const StateScope scope(*options_.job, WorkerState::kBusy);
  if (embeddings_) {
    PARAMO_RETURN_IF_ERROR(embeddings_->AdvanceTo(step));
    embeddings_->Clear();
  }
  reducer_.Clear();
  const auto total = static_cast<float>(lanes_.CountExamples(lanes_.At(step)));
  const std::vector<BatchId> own = OwnBatches(step);
  const std::vector<BatchId> next = OwnBatches(step + 1);
  Outcome outcome;
  outcome.examples = lanes_.CountExamples(own);
  if (own.empty()) {
    PARAMO_RETURN_IF_ERROR(Flush(step));
    reducer_.Start(group, step);
  }
  for (size_t i = 0; i < own.size(); ++i) {
    const bool last = i + 1 == own.size();
    std::vector<BatchId> following;
    if (!last || !next.empty()) following = {last ? next[0] : own[i + 1]};
    PARAMO_RETURN_IF_ERROR(Load(own[i], following, step, outcome.times));
    if (embeddings_) {
      PARAMO_RETURN_IF_ERROR(
          embeddings_->Admit(work_.PushParts(input_, kSide), step));
    }

    const absl::Duration began = time_.Now();
    weight_ = static_cast<float>(input_.batch.size) / total;
    if (last) reducer_.Start(group, step);
    const double loss = work_.Gradients(input_, step, kSide);
    if (absl::Status status = CheckLoss(*options_.work, loss, step);
        !status.ok()) {
      group.Abort();
      if (last) (void)reducer_.Finish();
      return status;
    }
    AddGradients(0);
    const float share =
        static_cast<float>(input_.batch.size) / outcome.examples;
    if (embeddings_) embeddings_->Add(work_.PushParts(input_, kSide), share);
    outcome.loss += share * loss;
    absl::SleepFor(slowdown_.DelayAfter(time_.Now() - began));
    outcome.times.Add(StepPhase::kCompute, began, time_.Now());
  }
  // If the all-reduce fails only here, the step counts and needs these rows.
  if (embeddings_) embeddings_->Seal(step, outcome.examples);
  options_.job->SetState(WorkerState::kAwaitsWorkers);
  const absl::Duration waiting = time_.Now();
  PARAMO_RETURN_IF_ERROR(FromClient(reducer_.Finish()));
  outcome.times.Add(StepPhase::kWait, waiting, time_.Now());
  return outcome;
}

absl::Status ReplicatedStep::Apply(uint64_t step) {
  const StateScope scope(*options_.job, WorkerState::kBusy);
  return replica_.Apply(reducer_.sum(), step);
}

absl::Status ReplicatedStep::Flush(uint64_t step) {
  if (!embeddings_) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(embeddings_->AdvanceTo(step));
  return embeddings_->AwaitPush();
}

absl::Status ReplicatedStep::AwaitRanks(uint64_t step, const Table& table) {
  return embeddings_ ? embeddings_->AwaitRounds(step, table) : absl::OkStatus();
}

absl::Status ReplicatedStep::LoadModel(uint64_t step) {
  StepTimes unused;
  return Load(BatchId(), {}, step, unused);
}

// Reads a batch and the parameters that it needs.
absl::Status ReplicatedStep::Load(BatchId id,
                                  std::span<const BatchId> following,
                                  uint64_t step, StepTimes& times) {
  if (embeddings_) PARAMO_RETURN_IF_ERROR(embeddings_->AwaitPull());
  const absl::Duration reading = time_.Now();
  PARAMO_RETURN_IF_ERROR(reader_.Read(id, following, input_));
  work_.Upload(input_);
  PARAMO_RETURN_IF_ERROR(options_.work->device_status());
  unadded_.clear();
  for (const PushPart& part : work_.PushParts(input_, kSide)) {
    if (part.whole) unadded_.push_back(part.grads);
  }
  const absl::Duration pulling = time_.Now();
  times.Add(StepPhase::kInput, reading, pulling);
  const std::vector<PullPart> parts = work_.PullParts(input_, kSide);
  for (size_t tensor = 0; const PullPart& part : parts) {
    if (part.whole) replica_.CopyValues(tensor++, part.rows);
  }
  if (embeddings_) PARAMO_RETURN_IF_ERROR(embeddings_->Pull(parts, step));
  times.Add(StepPhase::kPull, pulling, time_.Now());
  return absl::OkStatus();
}

void ReplicatedStep::AddGradients(size_t first) {
  for (; unadded_.size() > first; unadded_.pop_back()) {
    reducer_.Add(unadded_.size() - 1, weight_, unadded_.back());
  }
  reducer_.Release(unadded_.size());
}

}  // namespace paramo
