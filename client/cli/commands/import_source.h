// Chooses the arrays of tensor files that make up a table, and validates them.
#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "client/import/parts.h"
#include "common/tensor_file/metadata.h"

namespace paramo::cli {

struct ImportSelection {
  // A name, or a pattern with `*`. Empty: `values`, `value` or the only float
  // array.
  std::string array;
  std::string keys;  // empty: `keys`, if the file has it
  bool row_numbers = false;
};

struct ImportSource {
  // One array, or several that are consecutive rows and have no keys.
  std::vector<client::ImportPart> parts;
  std::optional<std::vector<uint64_t>> keys;  // absent: row i has key i
  std::vector<uint64_t> deleted;
  std::optional<ExportOrigin> origin;  // of an export that is imported whole
  float magnitude_max = 0;             // of the values
  std::string storage;                 // of the exported table, or empty
};

// Reads all selected data once, so that a bad file is rejected before any row
// changes. Only the keys are kept in memory.
// Errors: INVALID_ARGUMENT  an ambiguous selection, a negative or repeated key,
//                           a value that is not finite in float32, an unknown
//                           quantized layout, or parts that do not make up one
//                           table
//         DATA_LOSS         the file is damaged
absl::StatusOr<ImportSource> ReadImportSource(
    std::span<const std::string> paths, const ImportSelection& selection);

}  // namespace paramo::cli
