// Writes arrays as safetensors or .npz.
#pragma once

#include <cstdint>
#include <functional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "common/tensor_file/metadata.h"

namespace paramo {

using ByteSink = absl::FunctionRef<absl::Status(const void*, size_t bytes)>;

struct OutputArray {
  // Borrows `values`.
  template <typename T>
  static OutputArray Of(std::string name, std::string dtype,
                        std::vector<uint64_t> shape,
                        std::span<const T> values) {
    return {std::move(name), std::move(dtype), std::move(shape),
            [values](ByteSink sink) {
              return sink(values.data(), values.size() * sizeof(T));
            }};
  }

  std::string name;
  std::string dtype;  // U64, F32, F16, U8, or for safetensors also BF16
  std::vector<uint64_t> shape;
  // Passes all elements to the sink, in row-major order and in any pieces.
  std::function<absl::Status(ByteSink)> produce;
};

// Writes safetensors if `path` ends in .safetensors, and otherwise .npz. The
// file appears under `path` only when it is complete.
// Errors: those of the arrays and the file system.
absl::Status WriteArrays(const std::string& path,
                         const std::vector<OutputArray>& arrays,
                         const TensorMetadata& metadata = {});

// Any number of uint64 vectors, followed by one streamed float array.
struct TensorLayout {
  struct Keys {
    std::string name;
    std::span<const uint64_t> keys;
  };
  std::vector<Keys> key_arrays;
  std::string name;
  std::vector<uint64_t> shape;
  // The table's storage. "f16" and "bf16" select the element type of the float
  // array, except that NumPy has no bf16. The type is float32 otherwise.
  std::string storage = "f32";
  TensorMetadata metadata = {};
};

using FloatSink = absl::FunctionRef<absl::Status(std::span<const float>)>;

// Errors: INVALID_ARGUMENT unless `path` ends in .npz or .safetensors.
absl::Status CheckTensorFileName(const std::string& path);

// `produce` passes all elements of the float array to its sink, in row-major
// order. The file appears under `path` only when it is complete.
// Errors: those of CheckTensorFileName, `produce` and the file system.
absl::Status WriteTensorFile(
    const std::string& path, const TensorLayout& layout,
    absl::FunctionRef<absl::Status(FloatSink)> produce);

}  // namespace paramo
