// Maps the n keys of a batch to its u distinct keys and back, on a device.
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "worker/compute/device.h"

namespace paramo {

// Valid until the device is reset.
class KeyIndex {
 public:
  // Positions among the n keys.
  struct Range {
    size_t begin, end;
  };

  KeyIndex(Device& device, absl::Span<const uint64_t> keys)
      : device_(device),
        count_(keys.size()),
        arrays_{.keys = device.Upload(keys),
                .order = device.Allocate<uint32_t>(count_),
                .counts = device.Allocate<uint32_t>(count_),
                .distinct = device.Allocate<uint64_t>(count_),
                .starts = device.Allocate<uint32_t>(count_ + 1),
                .places = device.Allocate<uint32_t>(count_)} {
    device.Launch(count_, arrays_);
  }

  // Waits for the distinct keys, which are in ascending order.
  void FetchDistinct(std::vector<uint64_t>& out) const {
    out.clear();
    if (count_ == 0) return;
    size_t distinct = 0;
    device_.Download(arrays_.counts + (count_ - 1), 1,
                     [&](auto last) { distinct = last[0]; });
    device_.Finish();
    device_.Download(arrays_.distinct, distinct,
                     [&](auto keys) { out.assign(keys.begin(), keys.end()); });
    device_.Finish();
  }

  // Uploads `rows` [u, dim]. Returns [n, dim] with each key's row, filled in
  // only within `range`.
  DeviceFloats Gather(absl::Span<const float> rows, size_t dim,
                      Range range) const {
    const DeviceFloats out = device_.Allocate(count_ * dim);
    device_.Launch(
        (range.end - range.begin) * dim,
        kernel::Gather{dim, arrays_.places + range.begin, device_.Upload(rows),
                       out + range.begin * dim});
    return out;
  }

  // Sums `range` of `terms` [n, dim] by key into `out` [distinct, dim].
  void SumByKey(DeviceFloats terms, size_t dim, Range range, size_t distinct,
                DeviceFloats out) const {
    device_.Launch(distinct * dim,
                   kernel::SumByKey{dim, range.begin, range.end, arrays_.order,
                                    arrays_.starts, terms, out});
  }

 private:
  Device& device_;
  size_t count_;
  kernel::Deduplicate arrays_;
};

}  // namespace paramo
