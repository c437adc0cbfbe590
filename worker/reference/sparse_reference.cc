// The reference run of sparse models: whole tables in memory.
#include "absl/container/flat_hash_map.h"
#include "common/base/status.h"
#include "worker/model/initial_weights.h"
#include "worker/reference/reference.h"
#include "worker/reference/reference_rounds.h"
#include "worker/reference/reference_table.h"

#include <algorithm>

namespace paramo {
namespace {

// Every row the model can use, as it starts.
std::vector<float> InitialRows(const SparseTable& table, uint64_t seed) {
  std::vector<float> values(table.keys.size() * table.dim);
  if (table.uniform == 0) return values;
  for (size_t row = 0; row < table.keys.size(); ++row) {
    UniformRow(table.uniform, seed, table.keys[row],
               absl::MakeSpan(values).subspan(row * table.dim, table.dim));
  }
  return values;
}

class SparseReference final : public ReferenceModel {
 public:
  SparseReference(const JobFile& job, SparseModel& model,
                  std::vector<TableState> start)
      : model_(model) {
    const std::vector<SparseTable>& tables = model.tables();
    start.resize(tables.size());
    for (size_t t = 0; t < tables.size(); ++t) {
      AddTable(job, tables[t], std::exchange(start[t], {}));
    }
    used_.resize(tables.size());
    rows_.resize(tables.size());
    gradients_.resize(tables.size());
  }

  double Round(absl::Span<const Batch> batches, size_t examples,
               uint64_t clock) override {
    double loss = 0;
    for (const Batch& batch : batches) {
      if (batch.size == 0) continue;
      const float weight =
          static_cast<float>(batch.size) / static_cast<float>(examples);
      loss += weight * Gradients(batch);
      for (size_t t = 0; t < tables_.size(); ++t) {
        tables_[t].Contribute(weight, used_[t], gradients_[t]);
      }
    }
    for (ReferenceTable& table : tables_) table.Close(clock);
    return loss;
  }

  absl::StatusOr<Evaluation> Evaluate() override {
    const auto fetch = [&](size_t t, const std::vector<uint64_t>& keys) {
      Gather(t, keys);
      return rows_[t];
    };
    const auto existing = [&](std::vector<uint64_t> keys) {
      std::erase_if(keys,
                    [&](uint64_t key) { return !numbers_[0].contains(key); });
      return keys;
    };
    return model_.Evaluate({fetch, existing});
  }

  std::vector<std::vector<float>> TakeWeights() override {
    if (!kept_.empty()) tables_ = std::exchange(kept_, {});
    std::vector<std::vector<float>> weights;
    for (ReferenceTable& table : tables_) weights.push_back(table.TakeValues());
    return weights;
  }

  void Keep() override {
    kept_.clear();
    for (const ReferenceTable& table : tables_) kept_.push_back(table);
  }

  // Follows TakeWeights.
  std::vector<TableState> CollectStates() {
    std::vector<TableState> states(tables_.size());
    for (size_t t = 0; t < states.size(); ++t) {
      TableState& state = states[t];
      state.keys.resize(tables_[t].rows());
      for (const auto& [key, row] : numbers_[t]) state.keys[row] = key;
      for (size_t row = 0; row < state.keys.size(); ++row) {
        state.steps.push_back(tables_[t].rule().AppendState(row, state.slots));
      }
    }
    return states;
  }

 private:
  void AddTable(const JobFile& job, SparseTable table,
                const TableState& start) {
    if (!start.keys.empty()) {
      const std::vector<uint64_t> own = std::exchange(table.keys, {});
      std::ranges::set_union(own, start.keys, std::back_inserter(table.keys));
    }
    auto& numbers = numbers_.emplace_back();
    uint32_t row = 0;
    for (const uint64_t key : table.keys) numbers[key] = row++;
    const size_t dim = table.dim;
    auto values = InitialRows(table, job.TensorSeed(tables_.size()));
    for (size_t i = 0; i < start.keys.size(); ++i) {
      std::copy_n(&start.values[i * dim], dim,
                  &values[numbers[start.keys[i]] * dim]);
    }
    ReferenceRule& rule =
        tables_.emplace_back(job, dim, std::move(values)).rule();
    const size_t width = rule.slot_floats();
    for (size_t i = 0; i < start.keys.size(); ++i) {
      rule.SetState(numbers[start.keys[i]],
                    absl::MakeSpan(start.slots).subspan(i * width, width),
                    start.steps.empty() ? 0 : start.steps[i]);
    }
  }

  // Of one batch, at the round's parameters, into gradients_.
  double Gradients(const Batch& batch) {
    model_.Prepare(batch, step_);
    std::vector<absl::Span<float>> gradients;
    for (size_t t = 0; t < tables_.size(); ++t) {
      Gather(t, step_.parts[t].keys);
      gradients_[t].resize(rows_[t].size());
      gradients.push_back(absl::MakeSpan(gradients_[t]));
    }
    const std::vector<absl::Span<const float>> rows(rows_.begin(), rows_.end());
    return model_.Gradients(batch, step_, rows, gradients);
  }

  // Sets used_[t] and rows_[t] to the row numbers and values of `keys`. A key
  // of held-out data may have no row, and then reads as zeros.
  void Gather(size_t t, const std::vector<uint64_t>& keys) {
    used_[t].clear();
    rows_[t].clear();
    for (const uint64_t key : keys) {
      const auto found = numbers_[t].find(key);
      if (found == numbers_[t].end()) {
        rows_[t].resize(rows_[t].size() + model_.tables()[t].dim);
        continue;
      }
      const auto value = tables_[t].Row(used_[t].emplace_back(found->second));
      rows_[t].insert(rows_[t].end(), value.begin(), value.end());
    }
  }

  SparseModel& model_;
  std::vector<absl::flat_hash_map<uint64_t, uint32_t>> numbers_;  // of rows
  std::vector<std::vector<uint32_t>> used_;
  std::vector<ReferenceTable> tables_;
  std::vector<ReferenceTable> kept_;
  SparseStep step_;
  std::vector<std::vector<float>> rows_;       // of one batch
  std::vector<std::vector<float>> gradients_;  // of one batch
};

}  // namespace

absl::StatusOr<ReferenceResult> TrainSparseReference(
    const JobFile& job, SparseModel& model, const Dataset& train,
    const std::function<void(const ReferenceEpoch&)>& on_epoch,
    std::vector<TableState> start) {
  PARAMO_RETURN_IF_ERROR(model.ListKeys());
  SparseReference reference(job, model, std::move(start));
  auto result = TrainRounds(job, train, reference, on_epoch);
  if (result.ok()) result->tables = reference.CollectStates();
  return result;
}

}  // namespace paramo
