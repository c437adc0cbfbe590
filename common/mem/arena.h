// One block of memory for several arrays that are freed together.
#pragma once

#include <cstddef>
#include <memory>
#include <type_traits>

#include "common/base/check.h"

namespace paramo {

// A step has many small arrays on each shard, and malloc finds its free lists
// out of the cache for every one of them. Threads: one at a time.
class Arena {
 public:
  // The bytes that Take<T>(count) uses.
  template <typename T>
  static constexpr size_t BytesOf(size_t count) {
    return (count * sizeof(T) + kAlignment - 1) / kAlignment * kAlignment;
  }

  Arena() = default;
  explicit Arena(size_t bytes)
      : block_(std::make_unique_for_overwrite<std::byte[]>(bytes)),
        bytes_(bytes) {}

  // Returns `count` uninitialized items, for which the block must have room.
  template <typename T>
  T* Take(size_t count) {
    static_assert(std::is_trivially_copyable_v<T> && alignof(T) <= kAlignment);
    std::byte* start = block_.get() + used_;
    used_ += BytesOf<T>(count);
    PARAMO_CHECK(used_ <= bytes_);
    return reinterpret_cast<T*>(start);
  }

 private:
  static constexpr size_t kAlignment = alignof(std::max_align_t);

  std::unique_ptr<std::byte[]> block_;
  size_t bytes_ = 0;
  size_t used_ = 0;
};

}  // namespace paramo
