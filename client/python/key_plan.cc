// KeyPlan for Python. Its work runs without the GIL.
#include "paramo/key_plan.h"

#include <pybind11/pybind11.h>

#include <cstdint>
#include <span>

#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "client/python/errors.h"
#include "client/python/handle.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// `bags` is (mode, offsets, weights, padding), as _Bags in paramo/_core.pyi.
Bags BagsOf(const py::tuple& bags, Borrowed& memory) {
  Bags out;
  const int mode = bags[0].cast<int>();
  if (mode < 0 || mode > static_cast<int>(Bags::Mode::kMax)) {
    throw py::value_error("unknown pooling mode");
  }
  out.mode = static_cast<Bags::Mode>(mode);
  if (!bags[1].is_none()) out.offsets = memory.Offsets(bags[1]);
  if (!bags[2].is_none()) out.weights = memory.Floats(bags[2]);
  if (!bags[3].is_none()) out.padding = bags[3].cast<uint64_t>();
  return out;
}

KeyPlan MakeKeyPlan(ClusterHandle& cluster, const Table& table,
                    const py::object& keys) {
  const auto use = cluster.Open();
  Borrowed memory;
  const std::span<const uint64_t> list = memory.Keys(keys);
  if (list.size() >> 32 != 0) throw py::value_error("more than 2^32 keys");
  const py::gil_scoped_release released;
  return {table, list};
}

py::bytearray PlannedKeysOf(const KeyPlan& plan) {
  return {reinterpret_cast<const char*>(plan.keys().data()),
          plan.keys().size_bytes()};
}

bool PlanMatches(const KeyPlan& plan, const Table& table,
                 const py::object& keys) {
  Borrowed memory;
  return plan.Matches(table, memory.Keys(keys));
}

void PoolRows(const KeyPlan& plan, const py::tuple& bags,
              const py::object& rows, const py::object& out) {
  Borrowed memory;
  const Bags shape = BagsOf(bags, memory);
  const std::span<const float> from = memory.Floats(rows);
  const std::span<float> to = memory.WritableFloats(out);
  RaiseUnlessOk([&] {
    const py::gil_scoped_release released;
    return plan.Pool(shape, from, to);
  }());
}

void SumRowGradients(const KeyPlan& plan, const py::tuple& bags,
                     const py::object& rows, const py::object& grads,
                     const py::object& row_grads,
                     const py::object& weight_grads) {
  Borrowed memory;
  const Bags shape = BagsOf(bags, memory);
  const std::span<const float> values = memory.Floats(rows);
  OutputGradients from;
  from.values = memory.Matrix(grads, from.stride);
  const std::span<float> to_rows = memory.WritableFloats(row_grads);
  const std::span<float> to_weights = weight_grads.is_none()
                                          ? std::span<float>()
                                          : memory.WritableFloats(weight_grads);
  RaiseUnlessOk([&] {
    const py::gil_scoped_release released;
    return plan.SumGradients(shape, values, from, to_rows, to_weights);
  }());
}

}  // namespace

void BindKeyPlan(py::module_& module) {
  py::class_<KeyPlan>(module, "KeyPlan")
      .def(py::init(&MakeKeyPlan))
      .def("keys", &PlannedKeysOf)
      .def("matches", &PlanMatches)
      .def("pool", &PoolRows)
      .def("sum_gradients", &SumRowGradients);
}

}  // namespace paramo::python
