// Pools the rows of many calls in one native call without the GIL. Arguments
// are described in paramo/_core.pyi.
#include <pybind11/pybind11.h>

#include <algorithm>
#include <cstdint>
#include <span>
#include <vector>

#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "client/python/errors.h"
#include "client/python/table_call.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

struct PoolTarget {
  std::span<float> floats;
  size_t stride = 0;
};

// The plan may also have the ids of other calls, before and after its own.
Status PoolCall(const TableCall& call, const PoolTarget& out) {
  const KeyPlan& plan = call.pulled->plan;
  const size_t ids = plan.inverse().size();
  const bool gives_rows =
      call.mode == Bags::Mode::kRows ||
      (call.offsets.empty() && !call.is_weighted && !call.padding.has_value());
  Bags bags;
  if (gives_rows && call.used == ids) {
    return plan.Pool(bags, call.pulled->rows, out.floats, out.stride);
  }
  bags.mode = gives_rows ? Bags::Mode::kSum : call.mode;
  if (!gives_rows) bags.padding = call.padding;
  std::vector<int64_t> offsets(call.outputs + 1);
  for (size_t i = 0; i <= call.outputs; ++i) {
    offsets[i] = static_cast<int64_t>(call.first) + call.Start(i);
  }
  bags.offsets = offsets;
  std::vector<float> weights(call.is_weighted ? ids : 0);
  if (call.is_weighted) {
    std::ranges::copy(call.weights, weights.data() + call.first);
  }
  bags.weights = weights;
  return plan.Pool(bags, call.pulled->rows, out.floats, out.stride);
}

void PoolCalls(std::span<const std::shared_ptr<TableCall>> calls,
               std::span<const PoolTarget> targets) {
  RaiseUnlessOk([&] {
    const py::gil_scoped_release released;
    for (size_t i = 0; i < calls.size(); ++i) {
      Status status = PoolCall(*calls[i], targets[i]);
      if (!status.ok()) return status;
    }
    return Status();
  }());
}

void PoolApart(const py::list& given, const py::list& outputs) {
  const auto calls = PulledCalls(given);
  Borrowed memory;
  std::vector<PoolTarget> targets(calls.size());
  for (size_t i = 0; i < calls.size(); ++i) {
    targets[i].floats = memory.WritableFloats(outputs[i]);
  }
  PoolCalls(calls, targets);
}

void PoolColumns(const py::list& given, py::handle matrix,
                 const py::list& starts) {
  const auto calls = PulledCalls(given);
  Borrowed memory;
  size_t stride = 0;
  const std::span<float> floats = memory.WritableMatrix(matrix, stride);
  std::vector<PoolTarget> targets(calls.size());
  for (size_t i = 0; i < calls.size(); ++i) {
    const TableCall& call = *calls[i];
    if (call.outputs == 0) continue;
    const auto start = starts[i].cast<size_t>();
    const size_t count = (call.outputs - 1) * stride + call.dim();
    if (start > floats.size() || count > floats.size() - start) {
      throw py::value_error("an output does not fit into the matrix");
    }
    targets[i] = {floats.subspan(start, count), stride};
  }
  PoolCalls(calls, targets);
}

}  // namespace

void BindPooling(py::module_& module) {
  module.def("pool", &PoolApart);
  module.def("pool_columns", &PoolColumns);
}

}  // namespace paramo::python
