// paramo._core: the C++ client for Python.
#include <pybind11/pybind11.h>

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "absl/synchronization/mutex.h"
#include "client/python/bind.h"
#include "client/python/gil.h"
#include "common/base/fault_point.h"
#include "paramo/feature_key.h"
#include "paramo/release.h"

namespace {

// Returns one uint64 for each bytes object in `values`.
pybind11::bytearray CategoryKeys(const std::string& column,
                                 const pybind11::list& values, int version) {
  std::vector<uint64_t> keys;
  keys.reserve(values.size());
  for (const pybind11::handle value : values) {
    keys.push_back(paramo::FeatureKey(column, value.cast<std::string>(),
                                      paramo::KeyVersion{version}));
  }
  return {reinterpret_cast<const char*>(keys.data()),
          keys.size() * sizeof(uint64_t)};
}

void PassFaultPoint(std::string_view name) {
  if (!paramo::FaultPointsAreOn()) return;
  const paramo::python::GilReleased released;
  paramo::FaultPoint(name);
}

}  // namespace

PYBIND11_MODULE(_core, module) {
  module.doc() = "The C++ client; use the package paramo.";
  module.attr("VERSION") = paramo::ReleaseVersion();
  // Debian's Abseil records the order of gRPC's locks on every request.
  absl::SetMutexDeadlockDetectionMode(absl::OnDeadlockCycle::kIgnore);
  paramo::python::BindCluster(module);
  paramo::python::BindJob(module);
  paramo::python::BindHostCall(module);
  paramo::python::BindKeyPlans(module);
  paramo::python::BindBatchKeys(module);
  paramo::python::BindCpuBatch(module);
  paramo::python::BindCudaQueue(module);
  paramo::python::BindCudaBatch(module);
  paramo::python::BindLookahead(module);
  paramo::python::BindPendingStep(module);
  paramo::python::BindStepPlan(module);
  paramo::python::BindCalls(module);
  paramo::python::BindCompression(module);
  paramo::python::BindGossip(module);
  paramo::python::BindGroup(module);
  paramo::python::BindFederated(module);
  paramo::python::BindSnapshot(module);
  paramo::python::BindErasure(module);
  paramo::python::BindModel(module);
  paramo::python::BindRecords(module);
  paramo::python::BindServing(module);
  paramo::python::BindTakeover(module);
  paramo::python::BindGpu(module);
  module.def("column_key", [](const std::string& column, int version) {
    return paramo::FeatureKey(column, paramo::KeyVersion{version});
  });
  module.def("category_key", [](const std::string& column,
                                const std::string& value, int version) {
    return paramo::FeatureKey(column, value, paramo::KeyVersion{version});
  });
  module.def("category_keys", &CategoryKeys);
  module.def("fault_point", &PassFaultPoint);
  module.def("enable_fault_points", &paramo::EnableFaultPoints);
}
