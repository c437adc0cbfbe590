// Maps the n keys of one device's examples to the u rows of a step and back.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "worker/compute/device.h"

namespace paramo {

// Valid until the device is reset.
class KeyIndex {
 public:
  // `places` [n] has the index of each key's row. Some rows may be unused.
  KeyIndex(Device& device, std::span<const uint32_t> places)
      : device_(device),
        count_(places.size()),
        places_(device.Upload(places)) {}

  // Returns [n, dim] with each key's row. `rows` has u rows of `dim` values,
  // which are `row_floats` apart.
  DeviceFloats Gather(DeviceFloats rows, size_t row_floats, size_t dim) const {
    const DeviceFloats out = device_.Allocate(count_ * dim);
    device_.Launch(count_ * dim,
                   kernel::Gather{dim, places_, rows, out, row_floats});
    return out;
  }

  // Sums `terms` [n, dim] by key into rows of `out`, which are `row_floats`
  // apart. Leaves unused rows unchanged.
  void SumByKey(DeviceFloats terms, size_t dim, DeviceFloats out,
                size_t row_floats) {
    if (order_.address == nullptr) {
      sorted_ = device_.Allocate<uint32_t>(count_);
      order_ = device_.Allocate<uint32_t>(count_);
      ranks_ = device_.Allocate<uint32_t>(count_);
      device_.Launch(count_, kernel::SortPlaces{places_, sorted_, order_});
      device_.Launch(count_, kernel::RankTerms{Raw(sorted_), Raw(ranks_)});
    }
    const DeviceFloats pieces =
        device_.Allocate(kernel::PieceRows(count_) * dim);
    if (!device_.status().ok()) return;
    kernel::ForEachLevel({.dim = dim,
                          .count = count_,
                          .rows = Raw(sorted_),
                          .ranks = Raw(ranks_),
                          .matrix = Raw(terms),
                          .order = Raw(order_),
                          .out = Raw(out),
                          .row_floats = row_floats,
                          .pieces = Raw(pieces)},
                         [this](size_t items, const kernel::SumByKey& level) {
                           device_.Launch(items, level);
                         });
  }

 private:
  template <typename T>
  static T* Raw(DevicePtr<T> pointer) {
    return static_cast<T*>(pointer.address);
  }

  Device& device_;
  size_t count_;
  DevicePtr<uint32_t> places_;
  DevicePtr<uint32_t> sorted_, order_, ranks_;  // null until the first sum
};

}  // namespace paramo
