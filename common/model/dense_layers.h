// Fully connected layers on the CPU, with ReLU on all but the last.
//
// Forward:   a[0] = x;  z[i] = a[i] w[i] + b[i];  a[i+1] = relu(z[i])
// Backward:  dw[i] = a[i]^T d[i];  db[i] = column sums of d[i]
//            d[i-1] = (d[i] w[i]^T) where a[i] > 0
// Source: Rumelhart, Hinton, Williams 1986.
#pragma once

#include <cstddef>
#include <vector>

#include "common/model/compute.h"
#include "common/model/gradient_listener.h"
#include "common/model/tensors.h"

namespace paramo {

// The tensors w0, b0, w1, b1, ... of layers with these widths.
std::vector<TensorInfo> LayerTensors(const std::vector<size_t>& widths);

// Owns the activations and borrows `compute`. Parameters and gradients are
// ordered as LayerTensors(). Threads: one at a time.
class DenseLayers {
 public:
  DenseLayers(std::vector<size_t> widths, Compute& compute);

  // Returns the output [m, widths.back()]. `input` [m, widths.front()] must
  // stay valid until Backward.
  float* Forward(ConstTensors parameters, size_t m, const float* input);

  // Expects the output of Forward to be overwritten with its gradient.
  // `input_gradient` has the shape of the input, and may be the input's memory.
  // `input_gradient` and `listener` may be null.
  void Backward(ConstTensors parameters, Tensors gradients,
                float* input_gradient, const GradientListener& listener);

 private:
  const std::vector<size_t> widths_;
  Compute& compute_;
  size_t examples_ = 0;
  const float* input_ = nullptr;
  std::vector<std::vector<float>> activations_;
  std::vector<float> deltas_[2];  // adjacent layers alternate
};

}  // namespace paramo
