// The device's memory and pinned memory. The host can address both.
#pragma once

#include <c10/core/Allocator.h>
#include <c10/core/TensorImpl.h>
#include <c10/core/impl/alloc_cpu.h>

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <string_view>
#include <utility>

#include "tests/python/devices/backend/counts.h"
#include "tests/python/devices/backend/races.h"
#include "tests/python/devices/backend/region.h"
#include "tests/python/devices/backend/stream_order.h"

namespace counting {

inline constexpr c10::DeviceType kType = c10::DeviceType::PrivateUse1;
inline const c10::Device kDevice(kType, 0);

// Fills new memory with NaN, so that reading it shows in the results.
inline void* AllocateNan(size_t bytes) {
  void* data = c10::alloc_cpu(bytes);
  if (bytes > 0) std::memset(data, 0xff, bytes);
  return data;
}

class PinnedAllocator final : public c10::Allocator {
 public:
  c10::DataPtr allocate(size_t bytes) override {
    const DeviceWork work;
    void* data = AllocateNan(bytes);
    return {data, data, &c10::free_cpu, c10::Device(c10::kCPU)};
  }
  void copy_data(void* to, const void* from, size_t bytes) const override {
    default_copy_data(to, from, bytes);
  }
};

// Keeps a `History` with each allocation.
class DeviceAllocator final : public c10::Allocator {
 public:
  c10::DataPtr allocate(size_t bytes) override {
    const DeviceWork work;
    if (bytes == 0) return {nullptr, kDevice};
    void* data = AllocateNan(bytes);
    auto* block = new Block{data, History(static_cast<int64_t>(bytes))};
    return {data, block, &Free, kDevice};
  }
  void copy_data(void* to, const void* from, size_t bytes) const override {
    default_copy_data(to, from, bytes);
  }

  // Returns null for memory that is not from this allocator.
  static History* FindHistory(const c10::DataPtr& data) {
    auto* block = data.cast_context<Block>(&Free);
    return block == nullptr ? nullptr : &block->history;
  }

 private:
  struct Block {
    void* data;
    History history;
  };

  static void Free(void* context) {
    const DeviceWork work;
    auto* block = static_cast<Block*>(context);
    for (EarlyFree& free : block->history.CheckFree()) {
      races.Add(std::move(free));
    }
    c10::free_cpu(block->data);
    delete block;
  }
};

inline PinnedAllocator pinned_allocator;
inline DeviceAllocator device_allocator;

// Notes that a kernel on the current stream uses the tensor, and throws if that
// is a race. Ignores tensors of the host. `name` must outlive the tensor.
inline void NoteUse(std::string_view name, Use use,
                    const c10::TensorImpl& tensor) {
  if (!tensor.has_storage() || tensor.numel() == 0) return;
  History* history = DeviceAllocator::FindHistory(tensor.storage().data_ptr());
  if (history == nullptr) return;
  races.CheckFrees(current_stream);
  const auto race = history->Add(name, use, Region::Of(tensor));
  if (!race) return;
  races.Add(*race);
  TORCH_CHECK(false, *race);
}

inline void RecordStream(const c10::DataPtr& data, StreamId stream) {
  const DeviceWork work;
  if (History* history = DeviceAllocator::FindHistory(data)) {
    history->RecordStream(stream);
  }
}

}  // namespace counting
