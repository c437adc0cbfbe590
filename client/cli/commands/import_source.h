// Chooses the arrays of a tensor file that make up a table, and validates them.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "common/tensor_file/tensor_file.h"

namespace paramo::cli {

struct ImportSelection {
  std::string array;  // empty: `values`, `value` or the only float array
  std::string keys;   // empty: `keys`, if the file has it
  bool row_numbers = false;
};

struct ImportSource {
  ArrayHeader values;
  std::optional<std::vector<uint64_t>> keys;  // absent: row i has key i
  std::vector<uint64_t> deleted;
  std::optional<ExportOrigin> origin;  // of an export that is imported whole
  float magnitude_max = 0;             // of the values
};

// Reads all selected data once, so that a bad file is rejected before any row
// changes. Only the keys are kept in memory.
// Errors: INVALID_ARGUMENT  an ambiguous selection, a negative or repeated key,
//                           or a value that is not finite in float32
//         DATA_LOSS         the file is damaged
absl::StatusOr<ImportSource> ReadImportSource(const TensorFile& file,
                                              const ImportSelection& selection);

}  // namespace paramo::cli
