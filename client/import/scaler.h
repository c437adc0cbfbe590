// Multiplies the quantized values of a table by their scales, as both stream.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "client/import/parts.h"
#include "common/tensor_file/array_reader.h"

namespace paramo::client {

// Holds a few KiB of the scales, or one row of them. Threads: one.
class Scaler {
 public:
  // `reader` is at the start of the scale's array.
  Scaler(const PartScale& scale, uint64_t dim, ArrayReader reader);

  // Scales the next values in row-major order, which may end within a row.
  // Errors: those of the reader
  absl::Status Apply(std::span<float> values);

 private:
  // Advances `first_` to the scales of the next rows.
  absl::Status NextBlocks();

  const uint64_t block_rows_;
  const uint64_t block_columns_;
  const uint64_t dim_;
  const uint64_t blocks_per_row_;
  ArrayReader reader_;
  uint64_t unread_;  // scales

  std::vector<float> scales_;
  size_t first_ = 0;        // in `scales_`, of the present row
  uint64_t rows_left_ = 0;  // in the present blocks
  uint64_t column_ = 0;
};

}  // namespace paramo::client
