// The terms that DeepFM adds to logistic regression, on the CPU.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <vector>

#include "common/model/compute.h"
#include "common/model/dense_layers.h"
#include "common/model/feature_model.h"
#include "common/threads/threads.h"

namespace paramo {

// Call the methods in the order of their declarations, with the same batch.
// Shapes: scores and slopes [examples]. Threads: one at a time.
class Interactions {
 public:
  // `compute` may be null for prediction.
  Interactions(const FeatureModelOptions& options, const Threads& threads,
               std::unique_ptr<Compute> compute);

  // Adds the factorization machine's sum over pairs of features.
  void AddPairs(const FeatureBatch& batch, const SparseStep& step,
                ConstRows rows, absl::Span<float> scores);

  // Adds the output of the MLP.
  void AddDeepPart(ConstRows rows, absl::Span<float> scores);
  // Replaces AddDeepPart for prediction, where equal examples must get equal
  // scores. The rounding of a BLAS product depends on a row's place.
  void AddDeepPartByExample(ConstRows rows, absl::Span<float> scores) const;

  // `slopes` is the gradient of the scores.
  void LayerGradients(ConstRows rows, absl::Span<const float> slopes,
                      MutableRows gradients, const GradientListener& listener);
  // Shapes: out [keys of the step, dim], overwritten.
  void EmbeddingGradients(const FeatureBatch& batch, const SparseStep& step,
                          ConstRows rows, absl::Span<const float> slopes,
                          absl::Span<float> out);

 private:
  // One occurrence of a key in the batch.
  struct Use {
    uint32_t example;
    uint32_t field;
    float value;
  };

  float PoolExample(const FeatureBatch& batch, const SparseStep& step,
                    const float* embeddings, size_t example);
  void GroupUsesByKey(const FeatureBatch& batch, const SparseStep& step);
  void SumUses(size_t key, const float* row, const float* slopes,
               float* out) const;

  const size_t dim_;
  const size_t fields_;
  const Threads threads_;
  const std::unique_ptr<Compute> compute_;
  std::unique_ptr<DenseLayers> layers_;  // null without compute_
  std::vector<float> sums_;              // [examples, dim]
  // [examples, fields, dim]: the input of the MLP, and later its gradient.
  std::vector<float> pooled_;
  float* output_ = nullptr;  // [examples], owned by layers_
  // Key k has the uses [starts_[k], starts_[k + 1]), in the batch's order.
  std::vector<uint32_t> starts_;
  std::vector<Use> uses_;
};

}  // namespace paramo
