#include "worker/parallel/parallel_step.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <utility>

#include "absl/time/clock.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"
#include "worker/step/state_scope.h"

namespace paramo {
namespace {

// A collective keeps a buffer as large as its largest call; this one is 4 MiB.
constexpr size_t kSumFloatsMax = 1 << 20;
constexpr size_t kEvaluationExamples = 256;

}  // namespace

ParallelStep::ParallelStep(const TrainerOptions& options, ModelPart& part)
    : work_(*options.work),
      job_(*options.job),
      slowdown_(options.slow_factor),
      part_(part),
      layers_(work_.job.layers, part.layout, part.state, *work_.compute,
              [this](std::span<float> values) {
                EndPhase(StepPhase::kCompute);
                return Sum(*part_.layer_peers, values);
              }),
      lanes_(work_.job.Plan(work_.train->examples()), work_.job.replicas()),
      reader_(*work_.train, lanes_.plan()) {}

std::optional<uint64_t> ParallelStep::EpochOf(uint64_t step) {
  const std::vector<BatchId> batches = lanes_.At(step);
  if (batches.empty()) return std::nullopt;
  return lanes_.plan().EpochOf(batches[0].data_shard);
}

absl::StatusOr<ParallelStep::Outcome> ParallelStep::Train(uint64_t step) {
  outcome_ = {};
  phase_began_ = time_.Now();
  PARAMO_RETURN_IF_ERROR(ReadBatch(step));
  EndPhase(StepPhase::kInput);
  PARAMO_RETURN_IF_ERROR(RunSchedule());
  PARAMO_RETURN_IF_ERROR(Sum(*part_.replicas, part_.state.gradients()));
  if (!part_.state.Apply(step)) outcome_.loss = NAN;
  EndPhase(StepPhase::kCompute);
  PARAMO_RETURN_IF_ERROR(AwaitSends());
  outcome_.examples = IndexRange::Piece(batch_.size, part_.layout.part,
                                        work_.job.parallel.parts)
                          .size();
  return outcome_;
}

absl::StatusOr<double> ParallelStep::Evaluate() {
  phase_began_ = time_.Now();
  const Dataset& test = *work_.test;
  const IndexRange own = IndexRange::Piece(
      test.examples(), part_.layout.replica, work_.job.replicas());
  double correct[] = {0};
  for (size_t begin = own.begin; begin < own.end; begin += batch_.size) {
    batch_.size = std::min(kEvaluationExamples, own.end - begin);
    batch_.indices.resize(batch_.size);
    std::iota(batch_.indices.begin(), batch_.indices.end(), begin);
    PARAMO_RETURN_IF_ERROR(test.Fill(batch_));
    PARAMO_ASSIGN_OR_RETURN(const size_t count, CountCorrect());
    correct[0] += static_cast<double>(count);
  }
  PARAMO_RETURN_IF_ERROR(
      FromClient(part_.world.AllReduce(correct, correct, ReduceOp::kSum)));
  return correct[0] / static_cast<double>(test.examples());
}

absl::Status ParallelStep::ReadBatch(uint64_t step) {
  const size_t replica = part_.layout.replica;
  const std::vector<BatchId> batches = lanes_.At(step);
  const std::vector<BatchId> next = lanes_.At(step + 1);
  global_examples_ = lanes_.CountExamples(batches);
  batch_.size = 0;
  if (replica >= batches.size()) return absl::OkStatus();
  std::vector<BatchId> following;
  if (replica < next.size()) following = {next[replica]};
  return reader_.Read(batches[replica], following, input_);
}

absl::Status ParallelStep::RunSchedule() {
  const ParallelSettings& settings = work_.job.parallel;
  std::vector<MicroBatch> micro_batches(settings.micro_batches);
  for (size_t i = 0; MicroBatch& micro : micro_batches) {
    micro.examples = IndexRange::Piece(batch_.size, i++, micro_batches.size());
  }
  PostReceives(micro_batches);
  for (const MicroPass pass : settings.schedule[part_.layout.stage]) {
    MicroBatch& micro = micro_batches[pass.micro_batch];
    if (micro.examples.size() == 0) continue;
    PARAMO_RETURN_IF_ERROR(pass.backward ? Backward(micro)
                                         : Forward(micro, &micro.tape));
  }
  return absl::OkStatus();
}

// All receives are queued in the order in which the neighbours send. No send
// then waits for this stage's computation, which SimulatePipeline relies on.
void ParallelStep::PostReceives(std::vector<MicroBatch>& micro_batches) {
  const PipelineSchedule& schedule = work_.job.parallel.schedule;
  if (auto& channel = part_.previous.activations) {
    for (const MicroPass pass : schedule[part_.layout.stage - 1]) {
      MicroBatch& micro = micro_batches[pass.micro_batch];
      if (pass.backward || micro.examples.size() == 0) continue;
      micro.input = channel->Receive(micro.examples.size() * layers_.inputs());
    }
  }
  if (auto& channel = part_.next.gradients) {
    for (const MicroPass pass : schedule[part_.layout.stage + 1]) {
      MicroBatch& micro = micro_batches[pass.micro_batch];
      if (!pass.backward || micro.examples.size() == 0) continue;
      micro.delta = channel->Receive(micro.examples.size() * layers_.outputs());
    }
  }
}

absl::Status ParallelStep::Forward(MicroBatch& micro, PartLayers::Tape* tape) {
  Matrix input;
  if (micro.input.valid()) {
    const StateScope scope(job_, WorkerState::kAwaitsWorkers);
    PARAMO_ASSIGN_OR_RETURN(input, micro.input.get());
    EndPhase(StepPhase::kWait);
  } else {
    const float* features = batch_.features.data();
    input.assign(features + micro.examples.begin * layers_.inputs(),
                 features + micro.examples.end * layers_.inputs());
  }
  PARAMO_ASSIGN_OR_RETURN(Matrix output,
                          layers_.Forward(std::move(input), tape));
  EndPhase(StepPhase::kCompute);
  if (auto& channel = part_.next.activations) {
    sends_.push_back(channel->Send(std::move(output)));
  } else {
    micro.logits = std::move(output);
  }
  return absl::OkStatus();
}

absl::Status ParallelStep::Backward(MicroBatch& micro) {
  Matrix delta;
  if (micro.delta.valid()) {
    const StateScope scope(job_, WorkerState::kAwaitsWorkers);
    PARAMO_ASSIGN_OR_RETURN(delta, micro.delta.get());
    EndPhase(StepPhase::kWait);
  } else {
    delta = LossGradient(micro);
  }
  PARAMO_ASSIGN_OR_RETURN(
      Matrix input_delta,
      layers_.Backward(std::move(delta), std::move(micro.tape)));
  EndPhase(StepPhase::kCompute);
  if (auto& channel = part_.previous.gradients) {
    sends_.push_back(channel->Send(std::move(input_delta)));
  }
  return absl::OkStatus();
}

// Weighted so that the sum over micro-batches and replicas is the mean.
ParallelStep::Matrix ParallelStep::LossGradient(MicroBatch& micro) {
  Matrix values = std::move(micro.logits);
  const double loss = work_.compute->SoftmaxCrossEntropy(
      micro.examples.size(), layers_.outputs(), values.data(),
      &batch_.labels[micro.examples.begin], values.data());
  const float share = static_cast<float>(micro.examples.size()) /
                      static_cast<float>(global_examples_);
  for (float& value : values) value *= share;
  if (part_.layer_peers->rank() == 0) outcome_.loss += share * loss;
  return values;
}

// Classifies batch_. One rank of each replica returns the count, the others 0.
absl::StatusOr<size_t> ParallelStep::CountCorrect() {
  MicroBatch whole;
  whole.examples = {0, batch_.size};
  if (auto& channel = part_.previous.activations) {
    whole.input = channel->Receive(batch_.size * layers_.inputs());
  }
  PARAMO_RETURN_IF_ERROR(Forward(whole, /*tape=*/nullptr));
  PARAMO_RETURN_IF_ERROR(AwaitSends());
  size_t correct = 0;
  if (whole.logits.empty() || part_.layer_peers->rank() > 0) return correct;
  std::vector<int32_t> predicted(batch_.size);
  work_.compute->ArgMax(batch_.size, layers_.outputs(), whole.logits.data(),
                        predicted.data());
  for (size_t i = 0; i < batch_.size; ++i) {
    correct += predicted[i] == batch_.labels[i];
  }
  return correct;
}

absl::Status ParallelStep::AwaitSends() {
  const StateScope scope(job_, WorkerState::kAwaitsWorkers);
  for (StageChannel::Transfer& send : std::exchange(sends_, {})) {
    PARAMO_RETURN_IF_ERROR(send.get().status());
  }
  EndPhase(StepPhase::kWait);
  return absl::OkStatus();
}

absl::Status ParallelStep::Sum(Collective& group, std::span<float> values) {
  const StateScope scope(job_, WorkerState::kAwaitsWorkers);
  while (!values.empty()) {
    const auto chunk = values.first(std::min(kSumFloatsMax, values.size()));
    PARAMO_RETURN_IF_ERROR(
        FromClient(group.AllReduce(chunk, chunk, ReduceOp::kSum)));
    values = values.subspan(chunk.size());
  }
  EndPhase(StepPhase::kWait);
  return absl::OkStatus();
}

void ParallelStep::EndPhase(StepPhase phase) {
  if (phase == StepPhase::kCompute) {
    absl::SleepFor(slowdown_.DelayAfter(time_.Now() - phase_began_));
  }
  const absl::Duration now = time_.Now();
  outcome_.times.Add(phase, std::exchange(phase_began_, now), now);
}

}  // namespace paramo
