// Parsers for the headers of .npy arrays and safetensors files.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/tensor_file/metadata.h"

namespace paramo {

struct ArrayHeader {
  enum class Kind {
    kUnsupported,
    kFloat,
    kBfloat,
    // The 8-bit floats, by the bits of their exponent and their mantissa.
    kE4M3,
    kE5M2,
    kE8M0,
    kSigned,
    kUnsigned,
  };

  std::string name;
  std::string dtype;  // as the file spells it
  Kind kind = Kind::kUnsupported;
  size_t element_bytes = 0;  // 1, 2, 4 or 8; 0 if unsupported
  bool big_endian = false;
  bool column_major = false;
  std::vector<uint64_t> shape;
  uint64_t elements = 0;  // the product of `shape`, at most 2^48
  uint64_t offset = 0;    // of the data in its file or archive member

  bool is_float() const { return kind != Kind::kUnsupported && !is_integer(); }
  bool is_integer() const {
    return kind == Kind::kSigned || kind == Kind::kUnsigned;
  }
  uint64_t bytes() const { return elements * element_bytes; }
  // "`weight` (F32 [10, 4])"
  std::string ToString() const;
};

// Parses the dictionary of an .npy header. An unsupported element type is not
// an error, because the other arrays of an archive may still be usable.
// Errors: DATA_LOSS.
absl::StatusOr<ArrayHeader> ParseNpyHeader(absl::string_view dictionary);

struct SafetensorsContents {
  std::vector<ArrayHeader> arrays;
  TensorMetadata metadata;
};

// Parses the JSON header of a safetensors file. Errors: DATA_LOSS.
absl::StatusOr<SafetensorsContents> ParseSafetensorsHeader(
    absl::string_view text);

}  // namespace paramo
