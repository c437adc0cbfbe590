// The GPUs of one worker. They split each batch and sum their gradients by
// NCCL, so that the worker pushes once.
#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "common/cuda/communicator.h"
#include "common/model/tensors.h"
#include "worker/compute/device.h"
#include "worker/compute/tensor_transfers.h"

namespace paramo {

// The value of --device.
struct DeviceChoice {
  // Accepts "cpu", "auto", "cuda", "cuda:N" and "cuda:N,M,...".
  // Errors: INVALID_ARGUMENT
  static absl::StatusOr<DeviceChoice> Parse(absl::string_view text);

  std::vector<int> ordinals;  // empty for the CPU
  bool optional = false;      // falls back to the CPU
};

// One device's part of a batch, which is never empty.
struct DeviceSlice {
  size_t size() const { return end - begin; }

  Device& device;
  size_t index;                         // of the device in its group
  size_t begin, end;                    // of its examples
  float scale;                          // 1 / examples of the whole batch
  std::vector<DeviceFloats> gradients;  // for the model to overwrite
  // The model may call this once gradients[first] and all later ones have their
  // last write queued. Their download then overlaps with the remaining kernels.
  std::function<void(size_t first)> done;
};

// The unscaled terms of a slice's loss.
struct DeviceLosses {
  DeviceFloats terms;
  size_t count;
};

// Threads: one at a time.
class DeviceGroup {
 public:
  // Returns null if the choice is the CPU or falls back to it. If `codec` is
  // "f16" or "bf16", gradients are encoded before they leave the device.
  // Errors: of OpenDevice and Communicator.
  static absl::StatusOr<std::unique_ptr<DeviceGroup>> Open(
      const DeviceChoice& choice, const std::string& codec = "f32");

  explicit DeviceGroup(const std::string& codec) : transfers_(codec) {}
  // Logs what the calls of Gradients have cost the host.
  ~DeviceGroup();

  size_t size() const { return devices_.size(); }
  Device& device(size_t index) { return *devices_[index]; }

  // The first example of a batch that device `index` computes.
  size_t SliceBegin(size_t examples, size_t index) const {
    return examples * index / size();
  }

  // The first error of any device. Results computed after it are meaningless.
  absl::Status status() const;

  // Resets all devices, and returns a nonzero ticket for what is uploaded next.
  uint32_t Reset();
  // Whether those uploads are still there. A ticket can be redeemed once.
  bool Redeem(uint32_t ticket);

  // As in TensorTransfers. Only TensorBuffer needs pinned memory.
  std::shared_ptr<float> AllocatePinned(size_t floats);
  std::vector<DeviceFloats> Upload(Device& device, ConstTensors tensors) {
    return transfers_.Upload(device, tensors);
  }

  // Calls `compute` for each slice of a batch, and writes the sums over the
  // slices to `gradients`. Calls `listener`, unless null, as each one arrives.
  // Returns the mean loss, or NaN after an error.
  double Gradients(size_t examples, std::span<const std::span<float>> gradients,
                   const std::function<void(size_t)>& listener,
                   absl::FunctionRef<DeviceLosses(const DeviceSlice&)> compute);

 private:
  double ComputeSlices(
      size_t examples, Tensors gradients,
      const std::function<void(size_t)>& listener,
      absl::FunctionRef<DeviceLosses(const DeviceSlice&)> compute);
  absl::Status Connect(const std::vector<int>& ordinals);
  // Leaves the sum in buffers[0].
  absl::Status Sum(const std::vector<DeviceFloats>& buffers, size_t count);
  std::chrono::nanoseconds SumWaits() const;

  // What all calls of Gradients have cost.
  struct Costs {
    size_t steps = 0;
    std::chrono::nanoseconds waited{0};
    size_t copied_bytes = 0;
  };

  Costs costs_;
  TensorTransfers transfers_;
  std::vector<std::unique_ptr<Device>> devices_;
  std::vector<std::unique_ptr<Communicator>> ranks_;  // none for one device
  absl::Status nccl_status_;
  uint32_t ticket_ = 0;
  bool redeemed_ = true;
};

}  // namespace paramo
