// The part of the model that a rank holds under strategies pipeline and tensor.
#pragma once

#include <cstddef>
#include <string>
#include <vector>

#include "worker/job/job_file.h"

namespace paramo {

struct IndexRange {
  // Piece `index` of `total` items that are cut into nearly equal `pieces`.
  static IndexRange Piece(size_t total, size_t index, size_t pieces) {
    return {total * index / pieces, total * (index + 1) / pieces};
  }
  size_t size() const { return end - begin; }

  size_t begin = 0;
  size_t end = 0;
};

// A rectangle of a row-major tensor, possibly empty. A bias has one row.
struct TensorSlice {
  size_t size() const { return rows.size() * columns.size(); }

  size_t tensor = 0;  // index into w0, b0, w1, b1, ...
  size_t width = 0;   // of the whole tensor
  IndexRange rows;
  IndexRange columns;
};

// Rank r holds part r % parts of replica r / parts.
struct PartLayout {
  PartLayout(const JobFile& job, size_t rank);
  std::string ToString() const;

  size_t replica;
  size_t part;
  size_t stage = 0;  // always 0 under strategy tensor
  IndexRange layers;
  std::vector<TensorSlice> slices;  // the weights and bias of each layer
};

}  // namespace paramo
