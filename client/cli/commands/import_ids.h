// Recognises the arrays of a file that may identify its rows, so that an import
// never numbers rows that have ids of their own.
#pragma once

#include <cstdint>

#include "absl/status/statusor.h"
#include "common/tensor_file/tensor_file.h"

namespace paramo::cli {

// Whether `array` may hold the ids of `rows` rows, in a usable form or not:
//   - any array named id, ids, key or keys;
//   - an entry per row, if the name ends in one of those words;
//   - one integer per row;
//   - one string or object per row, unless its name is that of a vocabulary,
//     whose position is the id;
//   - one float per row, if the numbers are whole and not all equal.
// Errors: those of reading the array
absl::StatusOr<bool> MayHoldIds(const TensorFile& file,
                                const ArrayHeader& array, uint64_t rows);

}  // namespace paramo::cli
