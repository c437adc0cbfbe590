#include "worker/compute/tensor_transfers.h"

#include <algorithm>
#include <cstdint>
#include <span>
#include <utility>

#include "common/codec/codec.h"

namespace paramo {

std::shared_ptr<float> TensorTransfers::AllocatePinned(Device& device,
                                                       size_t floats) {
  std::erase_if(blocks_, [](const Block& block) {
    return block.values.use_count() == 1;
  });
  auto values = std::static_pointer_cast<float>(
      device.AllocatePinned(floats * sizeof(float)));
  if (values != nullptr) blocks_.push_back({values, floats});
  return values;
}

template <typename Float>
Float* TensorTransfers::FindPinned(
    std::span<const std::span<Float>> tensors) const {
  const auto address = [](const float* values) {
    return reinterpret_cast<uintptr_t>(values);
  };
  Float* first = nullptr;
  uintptr_t end = 0;
  for (const std::span<Float> tensor : tensors) {
    if (tensor.empty()) continue;
    if (first == nullptr) end = address(first = tensor.data());
    if (address(tensor.data()) != end) return nullptr;
    end += PackedFloats(tensor.size()) * sizeof(float);
  }
  const auto contains = [&](const Block& block) {
    return address(block.values.get()) <= address(first) &&
           end <= address(block.values.get() + block.floats);
  };
  return std::ranges::any_of(blocks_, contains) ? first : nullptr;
}

std::vector<DeviceFloats> TensorTransfers::Upload(Device& device,
                                                  ConstTensors tensors) {
  const std::vector<size_t> offsets = PackedOffsets(tensors);
  const float* pinned = FindPinned(tensors);
  if (pinned == nullptr) {
    float* staged = device.Stage(offsets.back());
    for (size_t t = 0; staged != nullptr && t < tensors.size(); ++t) {
      std::ranges::copy(tensors[t], staged + offsets[t]);
      copied_bytes_ += tensors[t].size() * sizeof(float);
    }
    pinned = staged;
  }
  const DeviceFloats packed = device.UploadPinned(pinned, offsets.back());
  std::vector<DeviceFloats> uploaded;
  uploaded.reserve(tensors.size());
  for (size_t t = 0; t < tensors.size(); ++t) {
    uploaded.push_back(packed + offsets[t]);
  }
  return uploaded;
}

void TensorTransfers::Download(Device& device, DeviceFloats from, Tensors to,
                               std::function<void()> then) {
  if (codec_ == "f16" || codec_ == "bf16") {
    return DownloadHalves(device, from, to, std::move(then));
  }
  const std::vector<size_t> offsets = PackedOffsets(to);
  if (float* pinned = FindPinned(to)) {
    return device.DownloadPinned(from, offsets.back(), pinned, std::move(then));
  }
  device.Download(from, offsets.back(), [=, this](auto values) {
    for (size_t t = 0; t < to.size(); ++t) {
      std::copy_n(values.data() + offsets[t], to[t].size(), to[t].data());
      copied_bytes_ += to[t].size() * sizeof(float);
    }
    then();
  });
}

// The client takes floats, so halves are widened as they leave pinned memory.
// Encoding those floats for the wire gives the device's bits again.
void TensorTransfers::DownloadHalves(Device& device, DeviceFloats from,
                                     Tensors to, std::function<void()> then) {
  const std::vector<size_t> offsets = PackedOffsets(to);
  const Codec* codec = *FindCodec(absl::string_view(codec_));
  const auto halves = device.Allocate<uint16_t>(offsets.back());
  device.Launch(offsets.back(),
                kernel::EncodeHalves{codec_ == "bf16", from, halves});
  device.Download(halves, offsets.back(), [=, this](auto values) {
    for (size_t t = 0; t < to.size(); ++t) {
      const uint16_t* encoded = values.data() + offsets[t];
      codec->decode(reinterpret_cast<const uint8_t*>(encoded), to[t].size(),
                    to[t].data());
      copied_bytes_ += to[t].size() * sizeof(float);
    }
    then();
  });
}

}  // namespace paramo
