#include "worker/reference/reference_rounds.h"

#include <algorithm>
#include <cmath>
#include <future>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/data/shares/batch_plan.h"
#include "worker/step/early_stopping.h"
#include "worker/step/training_progress.h"

namespace paramo {
namespace {

// One worker's walk through its data shards.
class Rank {
 public:
  Rank(const Dataset& data, const BatchPlan& plan, size_t rank, size_t workers)
      : plan_(plan), reader_(data, plan), next_{rank, 0}, workers_(workers) {}

  bool exhausted() const { return next_.data_shard >= plan_.data_shards(); }
  size_t epoch() const { return plan_.EpochOf(next_.data_shard); }

  // Reads the next batch. Not when exhausted.
  absl::Status Advance(Batch& batch) {
    PARAMO_RETURN_IF_ERROR(reader_.Read(next_, batch));
    if (++next_.batch == plan_.BatchesIn(next_.data_shard)) {
      next_ = {next_.data_shard + workers_, 0};
    }
    return absl::OkStatus();
  }

 private:
  const BatchPlan plan_;
  BatchReader reader_;
  BatchId next_;
  const size_t workers_;
};

// The input of one round.
struct RoundInput {
  std::vector<StepInput> inputs;  // by rank; a batch of size 0 is none
  size_t examples = 0;
  bool is_last = false;
  size_t next_epoch = 0;  // of rank 0, after this round
};

// All of them, round by round. Another thread reads one round ahead.
class Ranks {
 public:
  Ranks(const JobFile& job, const Dataset& train, const ReferenceModel& model)
      : threads_(job.threads), model_(model) {
    const BatchPlan plan = job.Plan(train.examples());
    for (size_t rank = 0; rank < job.replicas(); ++rank) {
      ranks_.emplace_back(train, plan, rank, job.replicas());
    }
    StartRead();
  }

  // Replaces `round` with the next round. Not after the last one.
  absl::Status Advance(RoundInput& round) {
    PARAMO_RETURN_IF_ERROR(pending_.get());
    std::swap(round, ahead_);
    if (!round.is_last) StartRead();
    return absl::OkStatus();
  }

 private:
  void StartRead() {
    pending_ = std::async(std::launch::async, [this] { return Read(); });
  }

  absl::Status Read() {
    ahead_.inputs.resize(ranks_.size());
    ahead_.examples = 0;
    for (size_t r = 0; r < ranks_.size(); ++r) {
      Batch& batch = ahead_.inputs[r].batch;
      batch.size = 0;
      if (ranks_[r].exhausted()) continue;
      PARAMO_RETURN_IF_ERROR(ranks_[r].Advance(batch));
      ahead_.examples += batch.size;
    }
    threads_.ForEach(ranks_.size(), [this](size_t r) {
      if (ahead_.inputs[r].batch.size > 0) model_.Prepare(ahead_.inputs[r]);
    });
    ahead_.is_last = std::ranges::all_of(ranks_, &Rank::exhausted);
    ahead_.next_epoch = ranks_[0].epoch();
    return absl::OkStatus();
  }

  const Threads threads_;
  const ReferenceModel& model_;
  // These belong to the reading thread while pending_ is valid.
  std::vector<Rank> ranks_;
  RoundInput ahead_;

  std::future<absl::Status> pending_;
};

}  // namespace

absl::StatusOr<ReferenceResult> TrainRounds(
    const JobFile& job, const Dataset& train, ReferenceModel& model,
    const std::function<void(const ReferenceEpoch&)>& on_epoch) {
  Ranks ranks(job, train, model);
  ReferenceResult result;
  double loss_sum = 0;
  size_t loss_rounds = 0;
  size_t epoch = 0;
  BestEpoch best;
  Evaluation kept;
  const SteadyClock clock;
  TrainingProgress progress(job.epochs, /*workers=*/1, clock);
  double examples = 0;
  for (RoundInput round; !round.is_last;) {
    PARAMO_RETURN_IF_ERROR(ranks.Advance(round));
    const double loss =
        model.Round(round.inputs, round.examples, result.rounds);
    ++result.rounds;
    if (!std::isfinite(loss)) {
      return absl::OutOfRangeError(
          absl::StrCat("the loss is not finite in round ", result.rounds,
                       "; lower optimizer.lr in the job file"));
    }
    progress.AddStep(examples / static_cast<double>(train.examples()),
                     round.examples, loss);
    examples += static_cast<double>(round.examples);
    loss_sum += loss;
    ++loss_rounds;
    if (!round.is_last &&
        (round.next_epoch == epoch || round.next_epoch >= job.epochs)) {
      continue;
    }
    PARAMO_ASSIGN_OR_RETURN(result.held_out, model.Evaluate());
    result.loss = loss_sum / static_cast<double>(loss_rounds);
    epoch = round.is_last ? job.epochs : round.next_epoch;
    progress.Clear();
    on_epoch({epoch, result.loss, result.held_out});
    if (best.Observe(job, epoch, result.held_out.loss)) break;
    if (job.keep_best && static_cast<size_t>(best.epoch) == epoch) {
      model.Keep();
      kept = result.held_out;
    }
    loss_sum = 0;
    loss_rounds = 0;
  }
  result.epochs = epoch;
  result.best_epoch = static_cast<size_t>(best.epoch);
  if (job.keep_best && result.best_epoch > 0) {
    LogInfo("keeping the model of epoch %d", result.best_epoch);
    result.held_out = kept;
  }
  result.weights = model.TakeWeights();
  return result;
}

}  // namespace paramo
