// One pass through fully connected layers on a device; see DenseLayers.
#pragma once

#include <cstddef>
#include <span>
#include <vector>

#include "worker/compute/device_group.h"
#include "worker/model/model.h"

namespace paramo {

// Borrows `widths`, and is valid until the device is reset.
class DeviceLayers {
 public:
  explicit DeviceLayers(std::span<const size_t> widths) : widths_(widths) {}

  // Returns the output for `m` examples.
  DeviceFloats Forward(Device& device, std::span<const DeviceFloats> parameters,
                       size_t m, DeviceFloats input) {
    for (size_t i = 0; i + 1 < widths_.size(); ++i) {
      const size_t out = widths_[i + 1];
      inputs_.push_back(input);
      weights_.push_back(parameters[2 * i]);
      const DeviceFloats bias = parameters[2 * i + 1];
      const DeviceFloats z = device.Allocate(m * out);
      device.Gemm(Transpose::kNo, Transpose::kNo, m, out, widths_[i], input,
                  weights_[i], z);
      device.Launch(m * out, kernel::AddBias{out, bias, z});
      if (i + 2 < widths_.size()) device.Launch(m * out, kernel::Relu{z});
      input = z;
    }
    return input;
  }

  // Given `delta`, the gradient of the output, writes slice.gradients from
  // `first_tensor` on, and `input_gradient` unless it is null.
  void Backward(const DeviceSlice& slice, size_t first_tensor,
                DeviceFloats delta, DeviceFloats input_gradient) const {
    Device& device = slice.device;
    const size_t m = slice.size();
    for (size_t i = weights_.size(); i-- > 0;) {
      const size_t in = widths_[i];
      const size_t out = widths_[i + 1];
      const size_t t = first_tensor + 2 * i;
      device.SumRows(m, out, delta, slice.gradients[t + 1]);
      device.Gemm(Transpose::kYes, Transpose::kNo, in, out, m, inputs_[i],
                  delta, slice.gradients[t]);
      const DeviceFloats next =
          i > 0 ? device.Allocate(m * in) : input_gradient;
      if (next.address == nullptr) break;
      device.Gemm(Transpose::kNo, Transpose::kYes, m, in, out, delta,
                  weights_[i], next);
      if (i > 0) device.Launch(m * in, kernel::ReluGradient{inputs_[i], next});
      delta = next;
    }
  }

 private:
  std::span<const size_t> widths_;
  std::vector<DeviceFloats> inputs_;   // by layer
  std::vector<DeviceFloats> weights_;  // by layer
};

}  // namespace paramo
