// Binds paramo/compression.h. CompressedAllReduce::Sum is in group.cc.
#include "paramo/compression.h"

#include <pybind11/stl.h>

#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "client/python/errors.h"

namespace paramo::python {

void BindCompression(pybind11::module_& module) {
  namespace py = pybind11;
  py::class_<PushCompressor>(module, "PushCompressor")
      .def(py::init([](const std::string& method, size_t size) {
        return ValueOrRaise(PushCompressor::Create(method, size));
      }))
      .def("residual",
           [](const PushCompressor& self) {
             const std::vector<float> values = self.residual();
             return py::bytearray(reinterpret_cast<const char*>(values.data()),
                                  values.size() * sizeof(float));
           })
      .def("set_residual", [](PushCompressor& self, py::handle values) {
        RaiseUnlessOk(self.SetResidual(Borrowed().Floats(values)));
      });
  py::class_<CompressedAllReduce>(module, "CompressedAllReduce")
      .def(py::init([](const std::string& method,
                       const std::vector<CompressedAllReduce::Shape>& shapes) {
        return ValueOrRaise(CompressedAllReduce::Create(method, shapes));
      }))
      // The view is valid until the next call.
      .def("state_at",
           [](CompressedAllReduce& self, uint64_t step) -> py::object {
             const std::span<float> state = self.StateAt(step);
             if (state.empty()) return py::bytearray();
             return py::memoryview::from_memory(state.data(),
                                                state.size_bytes());
           });
}

}  // namespace paramo::python
