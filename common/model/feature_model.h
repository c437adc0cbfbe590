// Binary classifiers and regressions over sparse features: linear and DeepFM.
// They hold no data set; every call brings its examples.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "common/model/gradient_listener.h"
#include "common/model/model_kind.h"
#include "common/model/sparse_tables.h"
#include "common/threads/threads.h"

namespace paramo {

class Compute;

// At least one example. Example e has the features [offsets[e],
// offsets[e + 1]), in any order and possibly none.
struct FeatureBatch {
  std::span<const uint64_t> offsets;    // [examples + 1], starting at 0
  std::span<const uint64_t> keys;       // [features]
  std::span<const float> values;        // [features]; 1 for a category
  std::span<const uint32_t> fields;     // [features]; empty means all are 0
  std::span<const int32_t> labels;      // [examples], 0 or 1; unused by Scores
  std::span<const float> targets = {};  // [examples] instead, for regression
  std::span<const float> weights = {};  // [examples]; empty means all are 1

  size_t size() const { return offsets.size() - 1; }
};

// With x the values, w the weights and v the embeddings of an example's keys:
//
//   score = bias + sum of w[i] x[i]                        logistic regression
//         + sum over i < j of <v[i], v[j]> x[i] x[j]       factorization
//         machine
//         + MLP(for each field, the sum of its v[i] x[i])  deep part
//
// The last two terms make DeepFM (Guo et al. 2017).
struct FeatureModelOptions {
  static constexpr size_t kHiddenLayersMax = 16;
  static constexpr size_t kLayerWeightsMax = 1 << 24;  // 64 MiB in every step

  const ModelKind* kind = &kLogistic;  // never null
  size_t dim = 0;     // of an embedding; 0 for a kind without embeddings
  size_t fields = 1;  // FeatureBatch::fields are below this
  std::vector<size_t> hidden;  // widths of the MLP's ReLU layers
  bool is_joined = false;      // see common/model/joined_rows.h

  // The MLP's widths from input to output.
  std::vector<size_t> Layers() const;

  // `weight` and `bias`; for DeepFM also `embedding`, `w0`, `b0`, `w1`, ...
  // `weight` and `embedding` have a row per feature key, and their `keys` are
  // left empty. All others are dense.
  std::vector<SparseTable> Tables() const { return kind->tables(*this); }
  // The tables that hold those values in a cluster and in a published version.
  std::vector<SparseTable> StoredTables() const;
};

// Indices into FeatureModelOptions::Tables().
enum : size_t { kWeightTable, kBiasTable, kEmbeddingTable, kFirstLayerTable };

// Several prepared steps may exist at once. Threads: one at a time.
class FeatureModel {
 public:
  virtual ~FeatureModel() = default;

  virtual const std::vector<SparseTable>& tables() const = 0;

  // Sets step.parts[t].keys to the distinct keys that `batch` needs of table t.
  // Leaves step.parts[t].rows to the caller.
  // step.terms gets, for each feature, the index of its key in the step.
  // Threads: any, also during other calls. Uses no device.
  void Prepare(const FeatureBatch& batch, SparseStep& step) const;

  // Returns the mean of weight times loss, and overwrites `gradients`. The loss
  // is logistic, or half the squared error if the batch has targets.
  // Shapes: rows[t] and gradients[t] [step.parts[t].keys.size(), dim].
  virtual double Gradients(const FeatureBatch& batch, const SparseStep& step,
                           ConstRows rows, MutableRows gradients) = 0;

  // Writes the logit of each example. Shapes: scores [batch.size()].
  virtual void Scores(const FeatureBatch& batch, const SparseStep& step,
                      ConstRows rows, std::span<float> scores) = 0;

  virtual void SetGradientListener(GradientListener listener) = 0;
};

// Computes on the CPU.
std::unique_ptr<FeatureModel> MakeFeatureModel(
    const FeatureModelOptions& options, const Threads& threads = {});
// Only DeepFM's Gradients uses `compute`, which may otherwise be null.
std::unique_ptr<FeatureModel> MakeFeatureModel(
    const FeatureModelOptions& options, const Threads& threads,
    std::unique_ptr<Compute> compute);

}  // namespace paramo
