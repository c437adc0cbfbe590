// The first layer of DeepFM's MLP, multiplied once for each distinct key of a
// batch instead of once for each field of each example.
//
// With v[k] the embedding of key k, W[k] the layer's rows for the key's field,
// and x[e, k] the key's value in example e:
//
//   Forward:   z[e] = b + sum over k of x[e, k] (v[k] W[k])
//   Backward:  g[k] = sum over e of x[e, k] dz[e]
//              dv[k] = g[k] W[k]^T;  dW[k] += v[k]^T g[k]
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "absl/functional/function_ref.h"
#include "common/model/aligned_floats.h"
#include "common/model/feature_model.h"
#include "common/model/uses_by_key.h"
#include "common/threads/threads.h"

namespace paramo {

// Call the methods in the order of their declarations, with the same batch.
// Threads: one at a time.
class KeyedLayer {
 public:
  // Requires a hidden layer.
  KeyedLayer(const FeatureModelOptions& options, const Threads& threads);

  // Returns false if the batch has too few repeated keys for this method to
  // pay, or has a key in two fields. The other methods then must not follow.
  bool TryPlan(const FeatureBatch& batch, const SparseStep& step);

  // Returns relu(z) [examples, width].
  const float* Forward(const FeatureBatch& batch, const SparseStep& step,
                       ConstRows rows);

  // Overwrites the gradients of the layer's weights and of the embeddings.
  // Shapes: deltas [examples, width], the gradient of z.
  void Backward(const UsesByKey& uses, ConstRows rows, const float* deltas,
                MutableRows gradients) const;

 private:
  void SortKeysByField();
  void ForEachField(absl::FunctionRef<void(size_t field)> work) const;
  void Project(size_t field, ConstRows rows, size_t column, size_t columns);
  void SumProjections(const FeatureBatch& batch, const SparseStep& step,
                      size_t example, const float* bias, size_t columns,
                      float* out) const;
  void BackwardOfField(size_t field, const UsesByKey& uses, ConstRows rows,
                       const float* deltas, MutableRows gradients) const;
  void SumDeltas(std::span<const UsesByKey::Use> uses, const float* deltas,
                 float* out) const;

  const size_t dim_;
  const size_t fields_;
  const size_t width_;
  const Threads threads_;

  // Keys go by their index in the step.
  std::vector<uint32_t> field_of_;      // by key
  std::vector<uint32_t> sorted_;        // the keys, by field
  std::vector<uint32_t> field_starts_;  // [fields + 1], in sorted_
  std::vector<uint32_t> places_;        // by key, in sorted_

  // In the order of sorted_.
  AlignedFloats embeddings_;   // [keys, dim]
  AlignedFloats projections_;  // some columns of v[k] W[k]
  AlignedFloats output_;
};

}  // namespace paramo
