// Finds the weights and embeddings of a step, so that DeepFM computes with
// joined rows in place (common/model/joined_rows.h).
//
// FeatureModel accepts its rows and gradients in either layout:
//
//                       separate    joined
//   [kWeightTable]      [n, 1]      [n, dim + 1]
//   [kEmbeddingTable]   [n, dim]    empty
#pragma once

#include <cstddef>
#include <span>

#include "common/model/feature_model.h"

namespace paramo {

// Value d of row k is tables[table][first + k * stride + d].
struct RowStride {
  size_t table;
  size_t first;
  size_t stride;
};

struct KeyRowLayout {
  // `dim` is the width of an embedding, or 0 for a model without embeddings.
  template <typename Float>
  KeyRowLayout(std::span<const std::span<Float>> tables, size_t dim)
      : is_joined(dim > 0 && tables[kEmbeddingTable].empty()),
        weights(is_joined ? RowStride{kWeightTable, dim, dim + 1}
                          : RowStride{kWeightTable, 0, 1}),
        embeddings(is_joined ? RowStride{kWeightTable, 0, dim + 1}
                             : RowStride{kEmbeddingTable, 0, dim}) {}

  bool is_joined;
  RowStride weights;
  RowStride embeddings;
};

// Borrows the table's values.
template <typename Float>
class StridedRows {
 public:
  StridedRows(std::span<const std::span<Float>> tables, RowStride layout)
      : values_(tables[layout.table].data()),
        first_(layout.first),
        stride_(layout.stride) {}

  Float* operator[](size_t row) const {
    return values_ + first_ + row * stride_;
  }

 private:
  Float* values_;
  size_t first_;
  size_t stride_;
};

template <typename Float>
StridedRows<Float> EmbeddingsOf(std::span<const std::span<Float>> tables,
                                size_t dim) {
  return {tables, KeyRowLayout(tables, dim).embeddings};
}

}  // namespace paramo
