// The arguments of every kernel; cuda/kernels.cuh has the code. "Items" is the
// count passed to Device::Launch, with one GPU thread per item. No kernel uses
// atomics, so results do not depend on scheduling. The CPU models define the
// right answers. Matrices are row-major.
#pragma once

#include <cstddef>
#include <cstdint>
#include <variant>

#include "common/cuda/key_sums.h"
#include "worker/compute/device_ptr.h"

namespace paramo::kernel {

constexpr size_t Pieces(size_t terms) {
  return (terms + kPieceTerms - 1) / kPieceTerms;
}

// Items: elements.
struct Zero {
  DeviceFloats x;
};

// Encodes as the codec f16 or bf16 does, except for a NaN's payload.
// Items: elements.
struct EncodeHalves {
  bool bf16;
  DeviceFloats x;
  DevicePtr<uint16_t> out;
};

// Sums each piece of kPieceTerms consecutive rows. Items: elements of `out`.
struct SumPieces {
  size_t rows, columns;
  DeviceFloats x;    // [rows, columns]
  DeviceFloats out;  // [Pieces(rows), columns]
};

// These five match the methods of Compute.
struct AddBias {  // items: elements
  size_t columns;
  DeviceFloats bias, x;
};
struct Relu {  // items: elements
  DeviceFloats x;
};
struct ReluGradient {  // items: elements
  DeviceFloats y, gradient;
};
struct ArgMax {  // items: rows
  size_t columns;
  DeviceFloats x;
  DevicePtr<int32_t> out;
};
struct SoftmaxLoss {  // items: rows
  size_t columns;
  float scale;
  DevicePtr<int32_t> labels;
  DeviceFloats logits;  // overwritten with `scale` times their gradient
  DeviceFloats losses;  // [rows]
};

// The logistic loss, or half the squared error if there are targets.
// Items: scores.
struct ScoreLoss {
  float scale;
  DevicePtr<int32_t> labels;
  DeviceFloats scores;  // overwritten with `scale` times their gradient
  DeviceFloats losses;
  DeviceFloats targets = {};
  DeviceFloats weights = {};  // of loss and gradient; null means all are 1
};

// Sorts n indices of rows, and keeps the order of equal ones. Items: n.
struct SortPlaces {
  DevicePtr<uint32_t> places;  // [n]; the rest are outputs
  DevicePtr<uint32_t> sorted;  // [n]
  DevicePtr<uint32_t> order;   // [n] original position of each sorted place
};

// out[i, :] = rows[places[i], :]. Items: elements of `out`.
struct Gather {
  size_t dim;
  DevicePtr<uint32_t> places;
  DeviceFloats rows, out;
  size_t row_floats;  // from one row of `rows` to the next
};

// Examples as in FeatureBatch, with their gathered rows.
struct Features {
  size_t dim = 0;
  size_t field_count = 0;
  DevicePtr<uint64_t> offsets;
  DevicePtr<uint32_t> fields;  // may be null
  DeviceFloats values;
  DeviceFloats weights;     // [features]
  DeviceFloats embeddings;  // [features, dim]
};

// Sums value times embedding. Items: examples * dim.
struct Pool {
  Features features;
  DeviceFloats pooled;  // [examples, field_count, dim] by field
  DeviceFloats sums;    // [examples, dim] over all fields
  DeviceFloats pairs;   // [examples, dim] products of all pairs
};

// Adds up a FeatureModel's score. Items: examples.
struct FeatureScores {
  Features features;
  DeviceFloats bias;
  DeviceFloats pairs, deep;  // unused if dim is 0
  DeviceFloats scores;
};

// Overwrites features.weights with their gradient. Items: examples.
struct WeightGradients {
  Features features;
  DeviceFloats slopes;
};

// Overwrites features.embeddings with their gradient. Items: examples * dim.
struct EmbeddingGradients {
  Features features;
  DeviceFloats slopes, sums, pooled_gradient;
};

// Each source is paired with `fanout` consecutive targets.
struct Edges {
  size_t dim, fanout;
  DeviceFloats sources;  // [n, dim]
  DeviceFloats targets;  // [n, fanout, dim]
  DeviceFloats scores;   // [n, fanout]
};

// Sets the scores to dot products. Items: n * fanout.
struct EdgeScores {
  Edges edges;
};

// Given the gradient in `scores`, overwrites sources and targets with theirs.
// Items: n * dim.
struct EdgeGradients {
  Edges edges;
};

using Any =
    std::variant<Zero, EncodeHalves, AddBias, SumPieces, Relu, ReluGradient,
                 ArgMax, SoftmaxLoss, ScoreLoss, SortPlaces, Gather, RankTerms,
                 SumByKey, Pool, FeatureScores, WeightGradients,
                 EmbeddingGradients, EdgeScores, EdgeGradients>;

}  // namespace paramo::kernel
