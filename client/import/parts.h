// The arrays whose rows an import writes, one after another.
#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "common/tensor_file/array_reader.h"

namespace paramo::client {

// A factor for each block of a quantized array. If consecutive parts have the
// same scale, its blocks cover them together.
struct PartScale {
  std::string path;
  ArrayHeader array;
  uint64_t block_rows = 0;
  uint64_t block_columns = 0;
};

struct ImportPart {
  std::string path;
  ArrayHeader values;
  std::optional<PartScale> scale = {};  // see scales.h

  // "`weight` (F32 [10, 4]) of model.safetensors"
  std::string ToString() const;
};

struct PartName {
  std::string path;
  std::string array;
};

// Returns the dim of a sparse table that can hold `values`, or 0 if none can.
uint32_t SparseDim(const ArrayHeader& values);

// Reads the headers of the named arrays, and applies CheckParts. Then it looks
// for their scales among `others`, as FindScales does.
// Errors: also NOT_FOUND for a missing array, and those of TensorFile::Open
absl::StatusOr<std::vector<ImportPart>> FindParts(
    std::span<const PartName> names, std::span<const PartName> others);

// Checks that `parts` can be consecutive rows of one sparse table.
// Errors: INVALID_ARGUMENT  no part, a repeated part, an unsupported element
//                           type, or different widths
absl::Status CheckParts(std::span<const ImportPart> parts);

// Fills its argument with the next values of a part, times their scales.
using PartReader = absl::FunctionRef<absl::Status(std::span<float>)>;
using PartVisitor =
    absl::FunctionRef<absl::Status(const ArrayHeader&, PartReader)>;

// Calls `visit` for each part in order, which must read all values or fail. If
// the parts are in several files, an error names its file.
absl::Status ForEachPart(std::span<const ImportPart> parts, PartVisitor visit);

// Passes all values to `visit` in pieces, with the array and the index of the
// piece's first element in that array.
using PieceVisitor = absl::FunctionRef<absl::Status(
    const ArrayHeader&, uint64_t, std::span<const float>)>;
absl::Status ForEachPiece(std::span<const ImportPart> parts,
                          PieceVisitor visit);

// Reads all values, and returns the largest magnitude.
// Errors: INVALID_ARGUMENT  a value is not finite in float32
//         DATA_LOSS         a file is damaged
absl::StatusOr<float> FindLargestMagnitude(std::span<const ImportPart> parts);

}  // namespace paramo::client
