#include "client/python/batch/cuda_call.h"

#include <cstdint>

#include "absl/container/inlined_vector.h"
#include "client/python/batch/batch_keys.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

struct Axis {
  int64_t size;
  int64_t stride;
};

absl::InlinedVector<Axis, 4> AxesOf(const py::tuple& view) {
  const auto sizes = view[1].cast<py::tuple>();
  const auto strides = view[2].cast<py::tuple>();
  absl::InlinedVector<Axis, 4> axes(sizes.size());
  for (size_t i = 0; i < axes.size(); ++i) {
    axes[i] = {sizes[i].cast<int64_t>(), strides[i].cast<int64_t>()};
  }
  return axes;
}

}  // namespace

std::optional<kernel::IdView> IdViewOf(py::handle view,
                                       std::optional<AxisRange> range) {
  if (view.is_none()) return std::nullopt;
  const auto given = view.cast<py::tuple>();
  auto axes = AxesOf(given);
  kernel::IdView ids = {.first = AddressOf<const uint64_t>(given[0])};
  if (range.has_value()) {
    const auto index = static_cast<size_t>(range->axis);
    if (index >= axes.size() ||
        range->start + range->width > axes[index].size) {
      return std::nullopt;
    }
    axes[index].size = range->width;
    ids.first += range->start * axes[index].stride;
  }
  int64_t count = 1;
  for (const Axis& axis : axes) count *= axis.size;
  if (count == 0) return kernel::IdView{.sizes = {0, 1, 1}};
  if (count >> 32 != 0) throw py::value_error("more than 2^32 keys");
  int at = 3;  // the outermost axis so far
  for (size_t i = axes.size(); i-- > 0;) {
    const auto [size, stride] = axes[i];
    if (size == 1) continue;
    if (at == 3 || stride != ids.sizes[at] * ids.strides[at]) {
      if (--at < 0) return std::nullopt;
      ids.strides[at] = stride;
    }
    ids.sizes[at] *= static_cast<uint32_t>(size);
  }
  return ids;
}

kernel::Call KernelCallOf(const py::tuple& call) {
  const auto mode = call[2].cast<int>();
  if (mode < 0 || mode > static_cast<int>(kernel::Pooling::kMax)) {
    throw py::value_error("unknown pooling mode");
  }
  const bool has_padding = !call[3].is_none();
  return {.pooling = static_cast<kernel::Pooling>(mode),
          .has_padding = has_padding,
          .padding = has_padding ? KeyOfInteger(call[3]) : 0,
          .count = call[6].cast<uint32_t>(),
          .bags = call[4].cast<uint32_t>(),
          .offset_count = call[8].cast<uint32_t>(),
          .ids = AddressOf<const uint64_t>(call[5]),
          .offsets = AddressOf<const int64_t>(call[7]),
          .weights = AddressOf<const float>(call[9])};
}

void SetValues(py::handle view, kernel::Call& call) {
  const auto given = view.cast<py::tuple>();
  const auto axes = AxesOf(given);
  const bool has_blocks = axes.size() == 3;
  if ((axes.size() != 2 && !has_blocks) || axes.back().size != call.dim ||
      axes[0].size * (has_blocks ? axes[1].size : 1) != call.bags) {
    throw py::value_error("a gradient has the wrong shape");
  }
  call.values = AddressOf<float>(given[0]);
  call.stride = axes[axes.size() - 2].stride;
  if (!has_blocks) return;
  call.block_stride = axes[0].stride;
  call.block_bags = static_cast<uint32_t>(axes[1].size);
}

}  // namespace paramo::python
