// Converts the stored elements of an array to row-major values or keys.
#pragma once

#include <cstdint>
#include <functional>
#include <span>
#include <string>
#include <utility>

#include "common/tensor_file/array_header.h"

namespace paramo {

// Fills its argument with the next bytes of a stream.
using ArraySource = std::function<absl::Status(std::span<char>)>;

// Streams a row-major array. A column-major array is loaded into memory.
// Threads: one at a time.
class ArrayReader {
 public:
  // `source` is positioned at the data, whose type must be supported.
  ArrayReader(ArrayHeader header, ArraySource source)
      : header_(std::move(header)), source_(std::move(source)) {}

  // Reads the next elements, rounded to float32.
  // Errors: those of the source; RESOURCE_EXHAUSTED for a column-major array
  //         that does not fit in memory.
  absl::Status Read(std::span<float> values);
  // The same for an integer array. Negative numbers are sign-extended.
  absl::Status Read(std::span<uint64_t> keys);

 private:
  // Puts the next `count` elements into `buffer_`, little-endian.
  absl::Status Fill(size_t count);
  absl::Status GatherColumnMajor(size_t count);
  uint64_t BitsAt(size_t index) const;

  ArrayHeader header_;
  ArraySource source_;
  uint64_t position_ = 0;  // elements read
  std::string buffer_;
  std::string whole_;  // column-major arrays only
};

}  // namespace paramo
