// The arrays whose rows an import writes, one after another.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "common/tensor_file/array_reader.h"

namespace paramo::client {

struct ImportPart {
  std::string path;
  ArrayHeader values;

  // "`weight` (F32 [10, 4]) of model.safetensors"
  std::string ToString() const;
};

struct PartName {
  std::string path;
  std::string array;
};

// Returns the dim of a sparse table that can hold `values`, or 0 if none can.
uint32_t SparseDim(const ArrayHeader& values);

// Reads the headers of the named arrays, and applies CheckParts.
// Errors: also NOT_FOUND for a missing array, and those of TensorFile::Open
absl::StatusOr<std::vector<ImportPart>> FindParts(
    std::span<const PartName> names);

// Checks that `parts` can be consecutive rows of one sparse table.
// Errors: INVALID_ARGUMENT  no part, a repeated part, an unsupported element
//                           type, or different widths
absl::Status CheckParts(std::span<const ImportPart> parts);

using PartVisitor =
    absl::FunctionRef<absl::Status(const ArrayHeader&, ArrayReader&)>;

// Calls `visit` for each part in order, with one file open at a time. If the
// parts are in several files, an error names its file.
absl::Status ForEachPart(std::span<const ImportPart> parts, PartVisitor visit);

// Reads all values, and returns the largest magnitude.
// Errors: INVALID_ARGUMENT  a value is not finite in float32
//         DATA_LOSS         a file is damaged
absl::StatusOr<float> FindLargestMagnitude(std::span<const ImportPart> parts);

}  // namespace paramo::client
