// Moves parameters and gradients between the host and the GPUs of a worker.
#pragma once

#include <cstddef>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "common/model/tensors.h"
#include "worker/compute/device.h"

namespace paramo {

// Tensors are packed if each follows the previous one at the next multiple of
// 64 floats. These are 256 bytes, the alignment of cudaMalloc.
constexpr size_t PackedFloats(size_t floats) { return (floats + 63) / 64 * 64; }

// Returns the offset of each tensor once packed, followed by the total size.
template <typename Float>
std::vector<size_t> PackedOffsets(std::span<const std::span<Float>> tensors) {
  std::vector<size_t> offsets = {0};
  for (const std::span<Float> tensor : tensors) {
    offsets.push_back(offsets.back() + PackedFloats(tensor.size()));
  }
  return offsets;
}

// A list of tensors travels in one transfer. If the tensors are packed in
// memory from AllocatePinned, the host does not copy them.
//
// Life: outlives the devices, whose queued transfers may use the pinned memory.
// Threads: one at a time.
class TensorTransfers {
 public:
  // If `codec` is "f16" or "bf16", the device encodes what is downloaded.
  explicit TensorTransfers(std::string codec) : codec_(std::move(codec)) {}

  // Returns null after an error of the device. The caller shares the block with
  // this object. Requires that no device has a queued transfer of tensors.
  std::shared_ptr<float> AllocatePinned(Device& device, size_t floats);

  // The tensors must not change before Device::Finish.
  std::vector<DeviceFloats> Upload(Device& device, ConstTensors tensors);

  // `from` is packed. Device::Finish completes `to`, and then calls `then`.
  void Download(Device& device, DeviceFloats from, Tensors to,
                std::function<void()> then);

  // The bytes of tensors that the host has copied or widened so far.
  size_t copied_bytes() const { return copied_bytes_; }

 private:
  struct Block {
    std::shared_ptr<float> values;
    size_t floats;
  };

  // Returns the start of the tensors if they are packed and pinned, or null.
  template <typename Float>
  Float* FindPinned(std::span<const std::span<Float>> tensors) const;
  void DownloadHalves(Device& device, DeviceFloats from, Tensors to,
                      std::function<void()> then);

  const std::string codec_;
  std::vector<Block> blocks_;
  size_t copied_bytes_ = 0;
};

}  // namespace paramo
