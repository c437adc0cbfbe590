// The parameter tensors of dense layers.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "absl/types/span.h"

namespace paramo {

// One parameter tensor, kept in the cluster as a dense tensor.
struct TensorInfo {
  enum class Init { kZeros, kXavier };

  std::string name;  // "w0", "b0", "w1", ...
  std::vector<uint64_t> shape;
  Init init = Init::kZeros;
  uint32_t fan_in = 0;  // of Xavier
  uint32_t fan_out = 0;

  size_t elements() const;
};

// One buffer per tensor, in the model's order.
using ConstTensors = absl::Span<const absl::Span<const float>>;
using Tensors = absl::Span<const absl::Span<float>>;

}  // namespace paramo
