// paramo._core: the C++ client for Python.
#include <pybind11/pybind11.h>

#include "absl/synchronization/mutex.h"
#include "client/python/bind.h"
#include "paramo/feature_key.h"

PYBIND11_MODULE(_core, module) {
  module.doc() = "The C++ client; use the package paramo.";
  // Debian's Abseil records the order of gRPC's locks on every request.
  absl::SetMutexDeadlockDetectionMode(absl::OnDeadlockCycle::kIgnore);
  paramo::python::BindCluster(module);
  paramo::python::BindJob(module);
  paramo::python::BindKeyPlan(module);
  paramo::python::BindCalls(module);
  paramo::python::BindCompression(module);
  paramo::python::BindGossip(module);
  paramo::python::BindGroup(module);
  paramo::python::BindFederated(module);
  paramo::python::BindSnapshot(module);
  paramo::python::BindModel(module);
  paramo::python::BindRecords(module);
  paramo::python::BindTakeover(module);
  paramo::python::BindGpu(module);
  module.def("column_key", [](const std::string& column, int version) {
    return paramo::FeatureKey(column, paramo::KeyVersion{version});
  });
  module.def("category_key", [](const std::string& column,
                                const std::string& value, int version) {
    return paramo::FeatureKey(column, value, paramo::KeyVersion{version});
  });
}
