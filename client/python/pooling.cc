// Pools the rows of many lookups, or sums their gradients, in one call without
// the GIL. Arguments are described in paramo/_core.pyi.
#include <pybind11/pybind11.h>

#include <algorithm>
#include <cstdint>
#include <span>
#include <vector>

#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "client/python/errors.h"
#include "paramo/key_plan.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// One lookup's share of a call.
struct Pooling {
  const KeyPlan* plan = nullptr;
  Bags bags;
  std::vector<int64_t> offsets;  // of `bags`; a move keeps their address
  std::span<const float> rows;
  std::span<const float> grads;
  size_t stride = 0;  // of the outputs or of their gradients
  std::span<float> out;
};

// Gives every bag an end. Without offsets, all bags have the same size.
std::vector<int64_t> AllOffsets(const py::object& given, size_t keys,
                                size_t bags, Borrowed& memory) {
  std::vector<int64_t> offsets;
  offsets.reserve(bags + 1);
  if (given.is_none()) {
    for (size_t i = 0; i < bags; ++i) {
      offsets.push_back(static_cast<int64_t>(keys / bags * i));
    }
  } else {
    const std::span<const int64_t> list = memory.Integers(given);
    offsets.assign(list.begin(), list.end());
  }
  offsets.resize(bags + 1, static_cast<int64_t>(keys));
  return offsets;
}

bool HasOneKeyEach(std::span<const int64_t> offsets, size_t keys) {
  uint64_t differs = offsets.size() ^ (keys + 1);
  for (size_t i = 0; i < offsets.size(); ++i) differs |= offsets[i] ^ i;
  return differs == 0;
}

Pooling PoolingOf(const py::tuple& item, Borrowed& memory) {
  Pooling pooling;
  pooling.plan = &item[0].cast<const KeyPlan&>();
  pooling.rows = memory.Floats(item[1]);
  const py::tuple given = item[2];
  const int mode = given[0].cast<int>();
  if (mode < 0 || mode > static_cast<int>(Bags::Mode::kMax)) {
    throw py::value_error("unknown pooling mode");
  }
  Bags& bags = pooling.bags;
  bags.mode = static_cast<Bags::Mode>(mode);
  if (!given[3].is_none()) bags.weights = memory.Floats(given[3]);
  if (!given[4].is_none()) bags.padding = given[4].cast<uint64_t>();
  if (bags.mode == Bags::Mode::kRows) return pooling;
  const size_t keys = pooling.plan->inverse().size();
  pooling.offsets = AllOffsets(given[2], keys, given[1].cast<size_t>(), memory);
  bags.offsets = pooling.offsets;
  if (bags.weights.empty() && !bags.padding.has_value() &&
      HasOneKeyEach(bags.offsets, keys)) {
    bags.mode = Bags::Mode::kRows;
  }
  return pooling;
}

template <typename Complete, typename Run>
void RunPoolings(const py::list& items, Complete complete, Run run) {
  Borrowed memory;
  std::vector<Pooling> poolings;
  poolings.reserve(items.size());
  for (const py::handle handle : items) {
    const auto item = handle.cast<py::tuple>();
    complete(item, memory, poolings.emplace_back(PoolingOf(item, memory)));
  }
  RaiseUnlessOk([&] {
    const py::gil_scoped_release released;
    for (const Pooling& pooling : poolings) {
      if (Status status = run(pooling); !status.ok()) return status;
    }
    return Status();
  }());
}

void PoolAll(const py::list& items) {
  RunPoolings(
      items,
      [](const py::tuple& item, Borrowed& memory, Pooling& pooling) {
        pooling.out = memory.WritableMatrix(item[3], pooling.stride);
      },
      [](const Pooling& x) {
        return x.plan->Pool(x.bags, x.rows, x.out, x.stride);
      });
}

void SumAllGradients(const py::list& items) {
  RunPoolings(
      items,
      [](const py::tuple& item, Borrowed& memory, Pooling& pooling) {
        pooling.grads = memory.Matrix(item[3], pooling.stride);
        pooling.out = memory.WritableFloats(item[4]);
      },
      [](const Pooling& x) {
        return x.plan->SumGradients(x.bags, x.rows, {x.grads, x.stride}, x.out);
      });
}

}  // namespace

void BindPooling(py::module_& module) {
  module.def("pool", &PoolAll);
  module.def("sum_gradients", &SumAllGradients);
}

}  // namespace paramo::python
