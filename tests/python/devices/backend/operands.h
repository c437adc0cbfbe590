// Lets the CPU's kernels work on tensors of the device.
#pragma once

#include <ATen/core/Tensor.h>
#include <c10/core/CPUAllocator.h>

#include <algorithm>
#include <cstring>
#include <utility>
#include <vector>

#include "tests/python/devices/backend/memory.h"

namespace counting {

using at::Tensor;
using c10::Device;
using c10::Storage;

inline void CopyShape(const Tensor& from, const Tensor& to) {
  to.unsafeGetTensorImpl()->set_sizes_and_strides(from.sizes(), from.strides(),
                                                  from.storage_offset());
}

inline Tensor Alias(const Tensor& like, Storage storage, c10::DispatchKey key) {
  Tensor alias = at::detail::make_tensor<c10::TensorImpl>(
      std::move(storage), c10::DispatchKeySet(key), like.dtype());
  CopyShape(like, alias);
  return alias;
}

// Presents one operator's arguments as CPU tensors on the same memory, and its
// results as tensors of the device.
class Operands {
 public:
  Tensor ToHost(const Tensor& tensor) {
    if (!tensor.defined()) return tensor;
    if (tensor.device().type() != kType) {
      host_arrays_ += tensor.dim() > 0;
      return tensor;
    }
    for (const auto& [device, host] : tensors_) {
      if (device.is_same(tensor)) return host;
    }
    tensors_.emplace_back(
        tensor, Alias(tensor, ToHost(tensor.storage()), c10::DispatchKey::CPU));
    return tensors_.back().second;
  }

  Storage ToHost(const Storage& storage) {
    for (const auto& [device, host] : storages_) {
      if (device.is_alias_of(storage)) return host;
    }
    void* data = storage.mutable_data();
    storages_.emplace_back(
        storage, Storage(Storage::use_byte_size_t(), storage.nbytes(),
                         {data, Device(c10::kCPU)}, c10::GetCPUAllocator(),
                         /*resizable=*/true));
    return storages_.back().second;
  }

  Tensor ToDevice(const Tensor& tensor) {
    if (!tensor.defined()) return tensor;
    for (const auto& [device, host] : tensors_) {
      if (host.is_same(tensor)) return device;
    }
    return Alias(tensor, ToDevice(tensor.storage()),
                 c10::DispatchKey::PrivateUse1);
  }

  // Follows the operator where it has resized an argument or set its storage.
  void UpdateArguments() {
    for (const auto& [device, host] : storages_) {
      if (device.data() == host.data()) continue;
      device.set_data_ptr_noswap(Clone(host));
      device.set_nbytes(host.nbytes());
    }
    for (const auto& [device, host] : tensors_) {
      Storage storage = ToDevice(host.storage());
      if (!storage.is_alias_of(device.storage()) ||
          device.sizes() != host.sizes() ||
          device.strides() != host.strides() ||
          device.storage_offset() != host.storage_offset()) {
        device.unsafeGetTensorImpl()->set_storage_keep_dtype(storage);
        CopyShape(host, device);
      }
    }
  }

  // Whether the operator has allocated the memory of this result.
  bool IsNew(const Tensor& result) const {
    return result.defined() &&
           std::ranges::none_of(storages_, [&](const auto& pair) {
             return pair.first.is_alias_of(result.storage());
           });
  }

  int host_arrays() const { return host_arrays_; }

 private:
  static c10::DataPtr Clone(const Storage& storage) {
    c10::DataPtr copy = device_allocator.allocate(storage.nbytes());
    if (copy) std::memcpy(copy.get(), storage.data(), storage.nbytes());
    return copy;
  }

  Storage ToDevice(const Storage& storage) {
    for (const auto& [device, host] : storages_) {
      if (host.is_alias_of(storage)) return device;
    }
    return {Storage::use_byte_size_t(), storage.nbytes(), Clone(storage),
            &device_allocator, /*resizable=*/true};
  }

  std::vector<std::pair<Tensor, Tensor>> tensors_;
  std::vector<std::pair<Storage, Storage>> storages_;
  int host_arrays_ = 0;
};

}  // namespace counting
