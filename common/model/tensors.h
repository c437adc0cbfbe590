// The parameter tensors of dense layers.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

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
using ConstTensors = std::span<const std::span<const float>>;
using Tensors = std::span<const std::span<float>>;

}  // namespace paramo
