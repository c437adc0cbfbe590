#include "worker/reference/reference_rounds.h"

#include <cmath>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/data/shares/batch_plan.h"
#include "worker/step/early_stopping.h"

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

// All of them, round by round.
class Ranks {
 public:
  Ranks(const JobFile& job, const Dataset& train) : batches_(job.replicas()) {
    const BatchPlan plan = job.Plan(train.examples());
    for (size_t rank = 0; rank < job.replicas(); ++rank) {
      ranks_.emplace_back(train, plan, rank, job.replicas());
    }
  }

  bool exhausted() const {
    for (const Rank& rank : ranks_) {
      if (!rank.exhausted()) return false;
    }
    return true;
  }
  size_t epoch() const { return ranks_[0].epoch(); }
  const std::vector<Batch>& batches() const { return batches_; }

  // Reads the batches of the next round; returns its examples.
  absl::StatusOr<size_t> Advance() {
    size_t examples = 0;
    for (size_t r = 0; r < ranks_.size(); ++r) {
      batches_[r].size = 0;
      if (ranks_[r].exhausted()) continue;
      PARAMO_RETURN_IF_ERROR(ranks_[r].Advance(batches_[r]));
      examples += batches_[r].size;
    }
    return examples;
  }

 private:
  std::vector<Rank> ranks_;
  std::vector<Batch> batches_;  // of this round, by rank; size 0 = none
};

}  // namespace

absl::StatusOr<ReferenceResult> TrainRounds(
    const JobFile& job, const Dataset& train, ReferenceModel& model,
    const std::function<void(const ReferenceEpoch&)>& on_epoch) {
  Ranks ranks(job, train);
  ReferenceResult result;
  double loss_sum = 0;
  size_t loss_rounds = 0;
  size_t epoch = 0;
  BestEpoch best;
  Evaluation kept;
  while (!ranks.exhausted()) {
    PARAMO_ASSIGN_OR_RETURN(const size_t examples, ranks.Advance());
    const double loss = model.Round(ranks.batches(), examples, result.rounds);
    ++result.rounds;
    if (!std::isfinite(loss)) {
      return absl::OutOfRangeError(
          absl::StrCat("the loss is not finite in round ", result.rounds,
                       "; lower optimizer.lr in the job file"));
    }
    loss_sum += loss;
    ++loss_rounds;
    const bool last = ranks.exhausted();
    if (!last && (ranks.epoch() == epoch || ranks.epoch() >= job.epochs)) {
      continue;
    }
    PARAMO_ASSIGN_OR_RETURN(result.held_out, model.Evaluate());
    result.loss = loss_sum / static_cast<double>(loss_rounds);
    epoch = last ? job.epochs : ranks.epoch();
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
