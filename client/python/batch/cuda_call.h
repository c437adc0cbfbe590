// Turns Python's descriptions of tensors on a GPU into arguments of kernels.
// The tuples are described in paramo/_core.pyi.
#pragma once

#include <pybind11/pybind11.h>

#include <cstddef>
#include <optional>

#include "client/python/buffer.h"
#include "common/cuda/pool_kernels.h"

namespace paramo::python {

// Takes a `_View` of ids. Returns its range in a form that is the same for all
// views with the same elements in the same order. Returns nothing if the range
// is not within the view, or if the form needs over three dimensions.
std::optional<kernel::IdView> IdViewOf(pybind11::handle view,
                                       std::optional<AxisRange> range);

inline size_t CountOf(const kernel::IdView& view) {
  return size_t{view.sizes[0]} * view.sizes[1] * view.sizes[2];
}

// Takes a `_CudaCall`, and sets the fields that do not depend on a batch.
kernel::Call KernelCallOf(const pybind11::tuple& call);

// Takes a `_View` of two or three dimensions, whose rows are contiguous.
void SetValues(pybind11::handle view, kernel::Call& call);

}  // namespace paramo::python
