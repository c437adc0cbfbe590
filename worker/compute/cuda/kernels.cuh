// The code of worker/compute/kernels.h: Run(k, i) computes item i. Where items
// are elements, adjacent threads access adjacent memory.
#pragma once

#include <cuda_bf16.h>
#include <cuda_fp16.h>
#include <thrust/sort.h>

#include <cfloat>
#include <cmath>

#include "worker/compute/kernels.h"

namespace paramo::kernel {

template <typename T>
__host__ __device__ T* Data(DevicePtr<T> pointer) {
  return static_cast<T*>(pointer.address);
}

inline __host__ __device__ void Run(const Zero& k, size_t i) {
  Data(k.x)[i] = 0;
}

// The codecs saturate finite values, which CUDA would round to infinity.
inline __host__ __device__ void Run(const EncodeHalves& k, size_t i) {
  const float largest = k.bf16 ? 0x1.fep127f : 65504.0f;
  float x = Data(k.x)[i];
  if (fabsf(x) > largest && fabsf(x) <= FLT_MAX) x = copysignf(largest, x);
  Data(k.out)[i] = k.bf16 ? __nv_bfloat16_raw(__float2bfloat16_rn(x)).x
                          : __half_raw(__float2half_rn(x)).x;
}

inline __host__ __device__ void Run(const AddBias& k, size_t i) {
  Data(k.x)[i] += Data(k.bias)[i % k.columns];
}

inline __host__ __device__ void Run(const SumPieces& k, size_t item) {
  const size_t first = item / k.columns * kPieceTerms;
  const float* column = Data(k.x) + item % k.columns;
  float sum = 0;
  for (size_t i = first; i < first + kPieceTerms && i < k.rows; ++i) {
    sum += column[i * k.columns];
  }
  Data(k.out)[item] = sum;
}

inline __host__ __device__ void Run(const Relu& k, size_t i) {
  if (Data(k.x)[i] < 0) Data(k.x)[i] = 0;
}

inline __host__ __device__ void Run(const ReluGradient& k, size_t i) {
  if (Data(k.y)[i] == 0) Data(k.gradient)[i] = 0;
}

inline __host__ __device__ size_t IndexOfMax(const float* x, size_t count) {
  size_t best = 0;
  for (size_t i = 1; i < count; ++i) best = x[i] > x[best] ? i : best;
  return best;
}

inline __host__ __device__ void Run(const ArgMax& k, size_t row) {
  Data(k.out)[row] = IndexOfMax(Data(k.x) + row * k.columns, k.columns);
}

inline __host__ __device__ void Run(const SoftmaxLoss& k, size_t row) {
  float* x = Data(k.logits) + row * k.columns;
  const int32_t label = Data(k.labels)[row];
  const float largest = x[IndexOfMax(x, k.columns)];
  const float of_label = x[label] - largest;
  float sum = 0;
  for (size_t j = 0; j < k.columns; ++j) {
    x[j] = expf(x[j] - largest);
    sum += x[j];
  }
  Data(k.losses)[row] = logf(sum) - of_label;
  for (size_t j = 0; j < k.columns; ++j) x[j] *= k.scale / sum;
  x[label] -= k.scale;
}

inline __host__ __device__ void Run(const ScoreLoss& k, size_t i) {
  const float score = Data(k.scores)[i];
  const float weight = Data(k.weights) == nullptr ? 1.0f : Data(k.weights)[i];
  if (Data(k.targets) != nullptr) {
    const float error = score - Data(k.targets)[i];
    Data(k.losses)[i] = error * error / 2 * weight;
    Data(k.scores)[i] = error * weight * k.scale;
    return;
  }
  const bool label = Data(k.labels)[i] != 0;
  const float tail = expf(-fabsf(score));
  Data(k.losses)[i] =
      (log1pf(tail) + fmaxf(label ? -score : score, 0.0f)) * weight;
  const float probability = (score >= 0 ? 1.0f : tail) / (1.0f + tail);
  Data(k.scores)[i] = (probability - (label ? 1.0f : 0.0f)) * weight * k.scale;
}

inline __host__ __device__ void Run(const SortPlaces& k, size_t i) {
  Data(k.sorted)[i] = Data(k.places)[i];
  Data(k.order)[i] = i;
}

// Follows the items of SortPlaces. A stable sort fixes the order of each sum.
template <typename Policy>
void Sort(const Policy& policy, const SortPlaces& k, size_t items) {
  thrust::stable_sort_by_key(policy, Data(k.sorted), Data(k.sorted) + items,
                             Data(k.order));
}

inline __host__ __device__ void Run(const Gather& k, size_t i) {
  const size_t place = Data(k.places)[i / k.dim];
  Data(k.out)[i] = Data(k.rows)[place * k.row_floats + i % k.dim];
}

inline __host__ __device__ size_t FieldOf(const Features& f, size_t feature) {
  return Data(f.fields) == nullptr ? 0 : Data(f.fields)[feature];
}

inline __host__ __device__ void Run(const Pool& k, size_t item) {
  const Features& f = k.features;
  const size_t e = item / f.dim;
  const size_t d = item % f.dim;
  float* pooled = Data(k.pooled) + e * f.field_count * f.dim + d;
  for (size_t i = 0; i < f.field_count; ++i) pooled[i * f.dim] = 0;
  float sum = 0;
  float pairs = 0;
  for (size_t i = Data(f.offsets)[e]; i < Data(f.offsets)[e + 1]; ++i) {
    const float term = Data(f.embeddings)[i * f.dim + d] * Data(f.values)[i];
    pairs += term * sum;
    sum += term;
    pooled[FieldOf(f, i) * f.dim] += term;
  }
  Data(k.sums)[item] = sum;
  Data(k.pairs)[item] = pairs;
}

inline __host__ __device__ void Run(const FeatureScores& k, size_t e) {
  const Features& f = k.features;
  float score = Data(k.bias)[0];
  for (size_t i = Data(f.offsets)[e]; i < Data(f.offsets)[e + 1]; ++i) {
    score += Data(f.weights)[i] * Data(f.values)[i];
  }
  for (size_t d = 0; d < f.dim; ++d) score += Data(k.pairs)[e * f.dim + d];
  Data(k.scores)[e] = f.dim > 0 ? score + Data(k.deep)[e] : score;
}

inline __host__ __device__ void Run(const WeightGradients& k, size_t e) {
  const Features& f = k.features;
  for (size_t i = Data(f.offsets)[e]; i < Data(f.offsets)[e + 1]; ++i) {
    Data(f.weights)[i] = Data(k.slopes)[e] * Data(f.values)[i];
  }
}

inline __host__ __device__ void Run(const EmbeddingGradients& k, size_t item) {
  const Features& f = k.features;
  const size_t e = item / f.dim;
  const size_t d = item % f.dim;
  const float* deep = Data(k.pooled_gradient) + e * f.field_count * f.dim + d;
  for (size_t i = Data(f.offsets)[e]; i < Data(f.offsets)[e + 1]; ++i) {
    float& embedding = Data(f.embeddings)[i * f.dim + d];
    const float x = Data(f.values)[i];
    const float others = Data(k.sums)[item] - embedding * x;
    embedding = x * (Data(k.slopes)[e] * others + deep[FieldOf(f, i) * f.dim]);
  }
}

inline __host__ __device__ void Run(const EdgeScores& k, size_t i) {
  const Edges& e = k.edges;
  const float* source = Data(e.sources) + i / e.fanout * e.dim;
  const float* target = Data(e.targets) + i * e.dim;
  float sum = 0;
  for (size_t d = 0; d < e.dim; ++d) sum += source[d] * target[d];
  Data(e.scores)[i] = sum;
}

inline __host__ __device__ void Run(const EdgeGradients& k, size_t item) {
  const Edges& e = k.edges;
  const size_t first = item / e.dim * e.fanout;
  float& source = Data(e.sources)[item];
  float sum = 0;
  for (size_t i = first; i < first + e.fanout; ++i) {
    float& target = Data(e.targets)[i * e.dim + item % e.dim];
    sum += Data(e.scores)[i] * target;
    target = Data(e.scores)[i] * source;
  }
  source = sum;
}

}  // namespace paramo::kernel
