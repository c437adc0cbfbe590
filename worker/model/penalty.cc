#include "worker/model/penalty.h"

#include <algorithm>
#include <cmath>
#include <span>

#include "absl/types/span.h"
#include "common/base/status.h"
#include "common/model/strided_rows.h"
#include "worker/model/initial_weights.h"

namespace paramo {
namespace {

// The largest second derivative of the logistic loss.
constexpr double kCurvatureMax = 0.25;

// Returns the summary that stands for data that this run does not train on.
const TrainingSummary& PriorOf(const ClassifierData& data) {
  static const auto* const kNone = new TrainingSummary();
  return data.files.mode == RunFiles::Mode::kWhole
             ? *kNone
             : data.format.earlier->summary;
}

KeyUses FindUses(const ClassifierData& data, uint64_t key) {
  const TrainingSummary::Key earlier = PriorOf(data).Find(key);
  const auto now = data.totals->find(key);
  return {now == data.totals->end() ? 0 : static_cast<float>(now->second),
          earlier.uses, earlier.weight};
}

// Adds the gradient of stiffness / 2 * offset^2. Many earlier uses and a small
// run make that too steep for the learning rate. The whole gradient is then
// scaled down, which keeps its zero.
void PullBack(double stiffness, double offset, float& gradient) {
  gradient = (gradient + stiffness * offset) /
             std::max(1.0, stiffness / kCurvatureMax);
}

// The penalty of a row of DeepFM's embeddings or layers, which have no
// parabola. In a model's first run, it is the plain one.
struct RowPenalty {
  float factor = 0;  // the batch's part of l2, among the examples of all runs
  float share = 1;   // this run's part of all examples that have used the row
};

// Earlier runs weighed the penalty against fewer examples and shrank too much,
// so it is scaled by the share. They may have reached zero, a saddle point that
// no gradient of the loss leaves, so it pulls toward the initial values.
//
// The first epoch takes full steps, as one pass over all data would. Further
// epochs repeat only this run's rows, and would overwrite the earlier runs.
void AddRowPenalties(const SparseTable& table, uint64_t seed, uint64_t epoch,
                     std::span<const uint64_t> keys,
                     std::span<const RowPenalty> penalties,
                     StridedRows<const float> rows,
                     StridedRows<float> gradients) {
  std::vector<float> centre(table.dim);
  for (size_t k = 0; k < keys.size(); ++k) {
    const auto [factor, share] = penalties[k];
    if (share < 1) {
      UniformRow(table.uniform, seed, keys[k], absl::MakeSpan(centre));
    } else {
      std::ranges::fill(centre, 0.0f);
    }
    const float scale = epoch == 0 ? 1 : share;
    const float* row = rows[k];
    float* gradient = gradients[k];
    for (size_t d = 0; d < table.dim; ++d) {
      const float penalty = factor * (row[d] - centre[d]);
      gradient[d] = scale * (gradient[d] + share * penalty);
    }
  }
}

}  // namespace

// A step updates only the rows of its batch. Each of the n examples that use a
// row carries 1 / n of the row's penalty, so an epoch applies it once.
//
// For the weights and the bias, the objective of all earlier runs is replaced
// by a parabola around its minimum. It already includes the penalty.
// Source: Chapelle, Manavoglu, Rosales 2014 (Laplace approximation).
void AddPenalty(const ClassifierData& data,
                const std::vector<SparseTable>& tables, const Batch& batch,
                const SparseStep& step, std::span<const KeyUses> stored,
                ConstRows rows, MutableRows gradients) {
  // Such a run has no uses of keys, and discards its gradients.
  if (data.files.mode == RunFiles::Mode::kRepeat) return;
  struct Use {
    double count = 0;
    double squares = 0;  // of the feature's values
  };
  std::vector<Use> uses(step.parts[kWeightTable].keys.size());
  for (size_t i = 0; i < batch.sparse.keys.size(); ++i) {
    Use& use = uses[step.terms[i]];
    ++use.count;
    use.squares += double{batch.sparse.values[i]} * batch.sparse.values[i];
  }
  const TrainingSummary& prior = PriorOf(data);
  const auto [examples, curvature, bias] = prior.totals;
  const std::vector<uint64_t>& keys = step.parts[kWeightTable].keys;
  const KeyRowLayout layout(
      rows, tables.size() > kEmbeddingTable ? tables[kEmbeddingTable].dim : 0);
  const StridedRows<const float> weights(rows, layout.weights);
  const StridedRows<float> of_weights(gradients, layout.weights);
  std::vector<RowPenalty> penalties(keys.size());
  for (size_t k = 0; k < keys.size(); ++k) {
    const Use use = uses[k];
    const KeyUses all = stored.empty() ? FindUses(data, keys[k]) : stored[k];
    const double count = std::max<double>(all.now, use.count);
    auto& [factor, share] = penalties[k];
    factor = data.l2 * use.count / (count + all.earlier) / batch.size;
    share = count / (count + all.earlier);
    const float weight = *weights[k];
    if (all.earlier == 0) {
      *of_weights[k] += factor * weight;
      continue;
    }
    const double stiffness =
        data.l2 * use.count + use.squares * curvature * all.earlier;
    PullBack(stiffness / count / batch.size, weight - all.weight,
             *of_weights[k]);
  }
  PullBack(curvature * examples / data.train.examples(),
           rows[kBiasTable][0] - bias, gradients[kBiasTable][0]);
  const double total = data.train.examples() + examples;
  const float dense_share = data.train.examples() / total;
  for (size_t t = kEmbeddingTable; t < tables.size(); ++t) {
    const SparseTable& table = tables[t];
    const bool is_bias = table.uniform == 0;
    const float dense_factor = is_bias ? 0 : data.l2 / total;
    if (table.dense) {
      penalties.assign(table.keys.size(), {dense_factor, dense_share});
    }
    const RowStride own =
        t == kEmbeddingTable ? layout.embeddings : RowStride{t, 0, table.dim};
    AddRowPenalties(table, data.seeds[t], batch.epoch, step.parts[t].keys,
                    penalties, {rows, own}, {gradients, own});
  }
}

absl::StatusOr<TrainingSummary> ExtendSummary(const ClassifierData& data,
                                              const RowSource& rows,
                                              const Evaluation& evaluation) {
  const TrainingSummary& prior = PriorOf(data);
  TrainingSummary next;
  next.orders = data.files.orders;
  next.trained_tests = data.files.trained_tests;
  if (data.files.mode == RunFiles::Mode::kRepeat) {
    next.files = prior.files;
    next.sample = prior.sample;
    next.totals = prior.totals;
    return next;
  }
  next.files = data.files.files;
  next.sample = data.files.sample.smallest;
  if (data.l2 == 0) return next;

  PARAMO_ASSIGN_OR_RETURN(const auto bias, rows(kBiasTable, {0}));
  next.totals.bias = bias[0];
  next.totals.examples = prior.totals.examples + data.train.examples();
  next.totals.curvature =
      std::lerp(double{prior.totals.curvature},
                std::isfinite(evaluation.curvature) ? evaluation.curvature
                                                    : kCurvatureMax,
                data.train.examples() / next.totals.examples);
  return next;
}

absl::StatusOr<std::vector<TrainingSummary::Key>> ExtendSummaryKeys(
    const ClassifierData& data, const RowSource& rows) {
  using Key = TrainingSummary::Key;
  const TrainingSummary& prior = PriorOf(data);
  if (data.files.mode == RunFiles::Mode::kRepeat) return prior.keys;
  std::vector<uint64_t> keys;
  for (const auto& [key, uses] : *data.totals) keys.push_back(key);
  std::ranges::sort(keys);
  std::vector<Key> trained;
  for (const uint64_t key : keys) {
    const KeyUses uses = FindUses(data, key);
    trained.push_back({key, uses.earlier + uses.now});
  }
  PARAMO_ASSIGN_OR_RETURN(const auto weights, rows(kWeightTable, keys));
  for (size_t k = 0; k < keys.size(); ++k) trained[k].weight = weights[k];
  std::vector<Key> all;
  std::ranges::set_union(trained, prior.keys, std::back_inserter(all), {},
                         &Key::key, &Key::key);
  return all;
}

}  // namespace paramo
