// Models, for paramo/models.py.
#include "paramo/model.h"

#include <pybind11/pybind11.h>
#include <pybind11/stl.h>

#include "client/python/bind.h"
#include "client/python/blocking.h"
#include "client/python/errors.h"
#include "client/python/handle.h"
#include "client/python/wait.h"

namespace paramo::python {
namespace {

// Ctrl-C ends the wait, and the call continues on its own thread.
template <typename Call>
auto AwaitModelCall(ClusterHandle& handle, Call call) {
  return AwaitBlocking([use = handle.Open(), call]() mutable {
    return call(**std::exchange(use, nullptr));
  });
}

// Pairs of ModelInfo::json and ModelInfo::error.
std::vector<std::pair<std::string, std::string>> ListModelsAsJson(
    ClusterHandle& handle) {
  std::vector<std::pair<std::string, std::string>> models;
  for (const ModelInfo& model :
       ValueOrRaise(AwaitModelCall(handle, ListModels))) {
    models.emplace_back(model.json, model.error);
  }
  return models;
}

std::string ShowModelAsJson(ClusterHandle& handle, const std::string& name) {
  const auto show = [=](Cluster& cluster) { return ShowModel(cluster, name); };
  return ValueOrRaise(AwaitModelCall(handle, show)).json;
}

// Ctrl-C cancels it.
void CopyNamedModel(ClusterHandle& handle, const std::string& source,
                    const std::string& target, bool moments) {
  const auto use = handle.Open();
  const auto go_on = [](const SnapshotProgress&) { return !SignalRaised(); };
  Block([&] { return CopyModel(**use, source, target, {moments, go_on}); });
}

void RenameNamedModel(ClusterHandle& handle, const std::string& source,
                      const std::string& target) {
  RaiseUnlessOk(AwaitModelCall(handle, [=](Cluster& cluster) {
    return RenameModel(cluster, source, target);
  }));
}

void DeleteNamedModel(ClusterHandle& handle, const std::string& name) {
  RaiseUnlessOk(AwaitModelCall(
      handle, [=](Cluster& cluster) { return DeleteModel(cluster, name); }));
}

}  // namespace

void BindModel(pybind11::module_& module) {
  module.def("list_models", ListModelsAsJson);
  module.def("show_model", ShowModelAsJson);
  module.def("copy_model", CopyNamedModel);
  module.def("rename_model", RenameNamedModel);
  module.def("delete_model", DeleteNamedModel);
}

}  // namespace paramo::python
