// The terms that DeepFM adds to logistic regression, on the CPU.
#pragma once

#include <cstddef>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "common/model/aligned_floats.h"
#include "common/model/compute.h"
#include "common/model/dense_layers.h"
#include "common/model/feature_model.h"
#include "common/model/keyed_layer.h"
#include "common/model/strided_rows.h"
#include "common/model/uses_by_key.h"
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
                ConstRows rows, std::span<float> scores);

  // Adds the output of the MLP.
  void AddDeepPart(const FeatureBatch& batch, const SparseStep& step,
                   ConstRows rows, std::span<float> scores);
  // Replaces AddDeepPart for prediction, where equal examples must get equal
  // scores. The rounding of a BLAS product depends on a row's place.
  void AddDeepPartByExample(const FeatureBatch& batch, const SparseStep& step,
                            ConstRows rows, std::span<float> scores) const;

  // Together, these overwrite the gradients of the layers and the embeddings.
  // `slopes` is the gradient of the scores.
  void LayerGradients(const FeatureBatch& batch, const SparseStep& step,
                      ConstRows rows, std::span<const float> slopes,
                      MutableRows gradients, const GradientListener& listener);
  void EmbeddingGradients(ConstRows rows, std::span<const float> slopes,
                          MutableRows gradients) const;

 private:
  float SumPairs(const FeatureBatch& batch, const SparseStep& step,
                 StridedRows<const float> embeddings, size_t example);
  void Pool(const FeatureBatch& batch, const SparseStep& step,
            StridedRows<const float> embeddings, size_t example,
            float* out) const;
  void SumUses(size_t key, const float* row, const float* slopes,
               float* out) const;

  const size_t dim_;
  const size_t fields_;
  const Threads threads_;
  const std::unique_ptr<Compute> compute_;
  AlignedFloats sums_;  // [examples, dim]
  UsesByKey uses_;
  float* output_ = nullptr;  // [examples], owned by the layers

  bool is_keyed_ = false;  // whether this batch uses first_layer_

  // For a batch that is not keyed.
  std::optional<DenseLayers> all_layers_;
  // [examples, fields, dim]: the input of the MLP, and later its gradient.
  AlignedFloats pooled_;

  // For a keyed batch. Absent without a hidden layer.
  std::optional<KeyedLayer> first_layer_;
  std::optional<DenseLayers> later_layers_;
  const float* hidden_ = nullptr;  // the output of first_layer_
  AlignedFloats deltas_;           // its gradient
};

}  // namespace paramo
