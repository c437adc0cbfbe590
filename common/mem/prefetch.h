// Has memory bring bytes that are needed soon.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>

namespace paramo {

// Every cache line of [start, start + bytes), up to 1 KiB: of more the
// processor sees by itself that it is read in order.
// (Always inline: GCC drops calls of a function that only prefetches.)
[[gnu::always_inline]] inline void Prefetch(const void* start, size_t bytes) {
  constexpr uintptr_t kLine = 64;
  const auto begin = reinterpret_cast<uintptr_t>(start);
  const uintptr_t end = begin + std::min<size_t>(bytes, 1024);
  for (uintptr_t at = begin & ~(kLine - 1); at < end; at += kLine) {
    __builtin_prefetch(reinterpret_cast<const void*>(at));
  }
}

}  // namespace paramo
