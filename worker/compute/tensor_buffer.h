// Host memory for the parameters or the gradients of a step.
#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <vector>

#include "common/model/aligned_floats.h"
#include "common/model/tensors.h"
#include "worker/compute/device_group.h"

namespace paramo {

// For a GPU worker, the tensors are packed in pinned memory, so that a pull
// writes where the GPU reads, and the GPU writes where a push reads.
// Threads: as the DeviceGroup.
class TensorBuffer {
 public:
  // Borrows `devices`, which is null for the CPU.
  explicit TensorBuffer(DeviceGroup* devices) : devices_(devices) {}

  // Gives the tensors these numbers of floats. If the numbers are those of the
  // previous call, the tensors keep their addresses and values.
  void Resize(std::span<const size_t> sizes);

  Tensors tensors() const { return tensors_; }
  ConstTensors const_tensors() const { return const_tensors_; }

 private:
  void Grow(size_t floats);

  DeviceGroup* devices_;
  std::shared_ptr<float> pinned_;  // shared with TensorTransfers
  AlignedFloats pageable_;         // for the CPU, and after a GPU's error
  size_t capacity_ = 0;
  std::vector<std::span<float>> tensors_;
  std::vector<std::span<const float>> const_tensors_;
};

}  // namespace paramo
