// The reference run of sparse models: whole tables in memory.
#include <algorithm>
#include <span>
#include <utility>

#include "common/base/status.h"
#include "worker/job/loss_warning.h"
#include "worker/job/step_scale.h"
#include "worker/reference/keyed_table.h"
#include "worker/reference/reference.h"
#include "worker/reference/reference_rounds.h"

namespace paramo {
namespace {

class SparseReference final : public ReferenceModel {
 public:
  SparseReference(const JobFile& job, SparseModel& model, size_t examples,
                  std::vector<TableState> start, Updates updates)
      : threads_(job.threads),
        learns_(updates == Updates::kApply),
        model_(model),
        scale_(job, Sync::kBsp, examples) {
    const std::vector<SparseTable>& tables = model.tables();
    start.resize(tables.size());
    for (size_t t = 0; t < tables.size(); ++t) {
      const uint64_t seed = job.TensorSeed(tables[t].seed_index.value_or(t));
      tables_.emplace_back(job, tables[t], seed, std::exchange(start[t], {}));
    }
    gradients_.resize(tables.size());
  }

  void Prepare(StepInput& input) const override {
    model_.Prepare(input.batch, input.keys);
  }

  double Round(std::span<const StepInput> inputs, size_t examples,
               uint64_t clock) override {
    double loss = 0;
    for (const StepInput& input : inputs) {
      if (input.batch.size == 0) continue;
      const float weight =
          static_cast<float>(input.batch.size) / static_cast<float>(examples);
      loss += weight * Gradients(input);
      if (!learns_) continue;
      for (size_t t = 0; t < tables_.size(); ++t) {
        tables_[t].Contribute(weight, gradients_[t]);
      }
    }
    if (!learns_) return loss;
    for (KeyedTable& table : tables_) table.Close(clock);
    return loss;
  }

  absl::StatusOr<Evaluation> Evaluate() override {
    return model_.Evaluate(trained_rows());
  }

  TrainedRows trained_rows() const {
    const auto fetch = [this](size_t t, const std::vector<uint64_t>& keys) {
      return tables_[t].Read(keys);
    };
    const auto existing = [this](std::vector<uint64_t> keys) {
      std::erase_if(keys, [&](uint64_t key) { return !tables_[0].Has(key); });
      return keys;
    };
    return {fetch, existing};
  }

  std::vector<std::vector<float>> TakeWeights() override {
    if (!kept_.empty()) tables_ = std::exchange(kept_, {});
    states_.resize(tables_.size());
    std::vector<std::vector<float>> weights(tables_.size());
    threads_.ForEach(tables_.size(), [&](size_t t) {
      states_[t] = std::move(tables_[t]).Finish();
      weights[t].swap(states_[t].values);
    });
    return weights;
  }

  void Keep() override {
    kept_.clear();
    for (const KeyedTable& table : tables_) kept_.push_back(table);
  }

  // Call this after TakeWeights.
  std::vector<TableState> TakeStates() { return std::move(states_); }

 private:
  // Of one batch, at the round's parameters, into gradients_.
  double Gradients(const StepInput& input) {
    std::vector<std::span<const float>> rows;
    std::vector<std::span<float>> gradients;
    std::vector<std::vector<float>> copies(tables_.size());
    for (size_t t = 0; t < tables_.size(); ++t) {
      const std::vector<uint64_t>& keys = input.keys.parts[t].keys;
      if (learns_) {
        rows.push_back(tables_[t].Select(keys));
      } else {  // Select would create rows and renew their ages
        copies[t] = tables_[t].Read(keys);
        rows.emplace_back(copies[t]);
      }
      gradients_[t].resize(rows[t].size());
      gradients.push_back(std::span(gradients_[t]));
    }
    const double loss =
        model_.Gradients(input.batch, input.keys, rows, gradients);
    ScaleGradients(scale_.ComputeGradientFactor(input.batch), gradients);
    return loss;
  }

  const Threads threads_;
  const bool learns_;
  SparseModel& model_;
  StepScale scale_;
  std::vector<KeyedTable> tables_;
  std::vector<KeyedTable> kept_;
  std::vector<std::vector<float>> gradients_;  // of one batch
  std::vector<TableState> states_;             // of the result
};

}  // namespace

absl::StatusOr<ReferenceResult> TrainSparseReference(
    const JobFile& job, SparseModel& model, const Dataset& train,
    const std::function<void(const ReferenceEpoch&)>& on_epoch,
    std::vector<TableState> start, Updates updates) {
  // The start of a new model is at most its bias.
  const bool continues = !start.empty() && job.example_format.earlier;
  SparseReference reference(job, model, train.examples(), std::move(start),
                            updates);
  HeldOutLoss start_loss;
  if (continues) {
    PARAMO_ASSIGN_OR_RETURN(start_loss,
                            model.MeasureLoss(reference.trained_rows()));
  }
  auto result = TrainRounds(job, train, reference, on_epoch);
  if (!result.ok()) return result;
  result->tables = reference.TakeStates();
  PARAMO_RETURN_IF_ERROR(
      CheckBetterThanConstant(job, Sync::kBsp, result->held_out));
  CompareWithStart(job, Sync::kBsp, start_loss, result->held_out);
  return result;
}

}  // namespace paramo
