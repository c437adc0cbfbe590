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
//   - a pickled object named like a mapping, such as id_to_row;
//   - integers, strings, objects, or floats that are whole and not all equal,
//     if they are named like ids or there is about one per row. The strings of
//     a vocabulary do not count, because their position is the id.
// Errors: those of reading the array
absl::StatusOr<bool> MayHoldIds(const TensorFile& file,
                                const ArrayHeader& array, uint64_t rows);

}  // namespace paramo::cli
