#include "common/model/scorer.h"

#include <algorithm>
#include <cmath>
#include <span>

#include "absl/container/flat_hash_set.h"
#include "common/base/status.h"
#include "common/model/sparse_math.h"

namespace paramo {
namespace {

// Returns a flag for each key. Weights start at zero, so only the keys with
// that weight can be unseen.
absl::StatusOr<std::vector<uint8_t>> FindUnseen(
    const TrainedRows& rows, const std::vector<uint64_t>& keys,
    const std::vector<float>& weights) {
  std::vector<uint64_t> zeros;
  for (size_t k = 0; k < keys.size(); ++k) {
    if (weights[k] == 0) zeros.push_back(keys[k]);
  }
  absl::flat_hash_set<uint64_t> trained;
  if (!zeros.empty() && rows.existing) {
    PARAMO_ASSIGN_OR_RETURN(const auto existing, rows.existing(zeros));
    trained.insert(existing.begin(), existing.end());
  }
  std::vector<uint8_t> unseen(keys.size());
  for (size_t k = 0; k < keys.size(); ++k) {
    unseen[k] = weights[k] == 0 && !trained.contains(keys[k]);
  }
  return unseen;
}

}  // namespace

FeatureBatch FeatureBatchOf(const Batch& batch) {
  const SparseFeatures& sparse = batch.sparse;
  return {sparse.offsets, sparse.keys,   sparse.values, sparse.fields,
          batch.labels,   batch.targets, batch.weights};
}

double ScoreOfOutput(float output, const ExampleFormat& format) {
  return format.regression ? output : Sigmoid(output);
}

absl::StatusOr<std::vector<float>> ExampleScorer::Score(const Batch& batch) {
  model_.Prepare(FeatureBatchOf(batch), step_);
  return Score(batch, step_, /*on_unseen=*/{});
}

absl::StatusOr<std::vector<float>> ExampleScorer::Score(
    const Batch& batch, const SparseStep& step, const OnUnseen& on_unseen) {
  const FeatureBatch view = FeatureBatchOf(batch);
  std::vector<std::vector<float>> values(step.parts.size());
  std::vector<std::span<const float>> rows = rows_.constant;
  rows.resize(values.size());
  for (size_t t = 0; t < values.size(); ++t) {
    if (!rows[t].empty()) continue;
    PARAMO_ASSIGN_OR_RETURN(values[t], rows_.fetch(t, step.parts[t].keys));
    rows[t] = values[t];
  }
  const std::vector<uint64_t>& keys = step.parts[kWeightTable].keys;
  PARAMO_ASSIGN_OR_RETURN(const auto unseen,
                          FindUnseen(rows_, keys, values[kWeightTable]));
  for (size_t k = 0; values.size() > kEmbeddingTable && k < keys.size(); ++k) {
    if (unseen[k] == 0) continue;
    const size_t dim = model_.tables()[kEmbeddingTable].dim;
    std::fill_n(&values[kEmbeddingTable][k * dim], dim, 0.0f);
  }
  for (size_t e = 0; e < batch.size; ++e) {
    for (size_t i = view.offsets[e]; i < view.offsets[e + 1]; ++i) {
      const bool first =
          unseen_.Add(view.fields[i], unseen[step.terms[i]] != 0);
      if (first && on_unseen) on_unseen(e, view.fields[i]);
    }
  }

  std::vector<float> outputs(batch.size);
  model_.Scores(view, step, rows, std::span(outputs));
  for (float& output : outputs) {
    if (std::isnan(output)) {
      return absl::OutOfRangeError(
          "the model's output is not a number; set data.scaling or lower "
          "optimizer.lr");
    }
    output = static_cast<float>(label_.Invert(output));
  }
  return outputs;
}

}  // namespace paramo
