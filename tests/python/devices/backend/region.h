// The bytes of a storage that a tensor's elements occupy.
#pragma once

#include <c10/core/TensorImpl.h>

#include <cstddef>
#include <cstdint>

namespace counting {

// Runs of `width` bytes, which begin every `period` bytes in [begin, end).
// That is exact for a block of a matrix. Gaps within a run count as used.
struct Region {
  static Region Dense(int64_t begin, int64_t bytes) {
    return {begin, begin + bytes, bytes, bytes};
  }

  // The tensor must have elements.
  static Region Of(const c10::TensorImpl& tensor) {
    const c10::IntArrayRef sizes = tensor.sizes(), strides = tensor.strides();
    const auto item = static_cast<int64_t>(tensor.itemsize());
    int64_t bytes = item, period = 0, runs = 1;
    for (size_t i = 0; i < sizes.size(); ++i) {
      bytes += (sizes[i] - 1) * strides[i] * item;
      if (sizes[i] > 1 && strides[i] * item > period) {
        period = strides[i] * item;
        runs = sizes[i];
      }
    }
    const int64_t begin = tensor.storage_offset() * item;
    const int64_t width = bytes - (runs - 1) * period;
    if (width >= period) return Dense(begin, bytes);
    return {begin, begin + bytes, period, width};
  }

  bool Overlaps(const Region& other) const {
    if (end <= other.begin || other.end <= begin) return false;
    for (int64_t run = begin; run < end; run += period) {
      if (other.Intersects(run, run + width)) return true;
    }
    return false;
  }

  // May be false for a part of a region that has gaps.
  bool Contains(const Region& other) const {
    if (width < period) return *this == other;
    return begin <= other.begin && other.end <= end;
  }

  bool operator==(const Region&) const = default;

  int64_t begin, end, period, width;

 private:
  bool Intersects(int64_t from, int64_t to) const {
    int64_t run = begin;  // the first run that ends after `from`
    if (from >= begin + width) {
      run += ((from - begin - width) / period + 1) * period;
    }
    return run < end && run < to;
  }
};

}  // namespace counting
