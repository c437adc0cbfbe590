// Models, for paramo/models.py and paramo/versions.py.
#include "paramo/model.h"

#include <pybind11/pybind11.h>
#include <pybind11/stl.h>

#include "client/python/bind.h"
#include "client/python/blocking.h"
#include "client/python/errors.h"
#include "client/python/handle.h"
#include "client/python/wait.h"
#include "paramo/model_step.h"
#include "paramo/staging.h"
#include "paramo/versions.h"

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

void GiveNameToTable(ClusterHandle& handle, uint32_t id,
                     const std::string& name) {
  RaiseUnlessOk(AwaitModelCall(handle, [=](Cluster& cluster) {
    return GiveTableName(cluster, id, name);
  }));
}

// Returns what remains of the model.
std::vector<std::string> DeleteNamedModel(ClusterHandle& handle,
                                          const std::string& name) {
  auto remains = ValueOrRaise(AwaitModelCall(handle, [=](Cluster& cluster) {
    return DescribeModelRemains(cluster, name);
  }));
  RaiseUnlessOk(AwaitModelCall(
      handle, [=](Cluster& cluster) { return DeleteModel(cluster, name); }));
  return remains;
}

std::map<std::string, std::string> FindTablesOfOthers(ClusterHandle& handle,
                                                      const std::string& name) {
  return ValueOrRaise(AwaitModelCall(handle, [=](Cluster& cluster) {
    return FindOtherModelsTables(cluster, name);
  }));
}

std::string FindStoreOfVersions(ClusterHandle& handle,
                                const std::string& name) {
  const auto find = [=](Cluster& cluster) {
    return FindModelVersions(cluster, name);
  };
  return ValueOrRaise(AwaitModelCall(handle, find)).store();
}

// Runs call(cluster) without the GIL, on this thread.
template <typename Call>
VersionInfo BlockForVersion(ClusterHandle& handle, Call call) {
  const auto use = handle.Open();
  VersionInfo version;
  Block([&] {
    const Result<VersionInfo> result = call(**use);
    if (result.ok()) version = *result;
    return result.status();
  });
  return version;
}

// `before_cut` is None, or as in PublishRequest.run of paramo/versions.py.
VersionInfo PublishNamedModel(ClusterHandle& handle, const std::string& name,
                              const std::string& store,
                              const std::map<std::string, double>& metrics,
                              const std::string& notes,
                              std::optional<uint32_t> keep, bool make_default,
                              const std::vector<std::string>& allow_non_finite,
                              bool force, bool continuous,
                              const pybind11::object& before_cut) {
  bool is_cut = before_cut.is_none();
  const auto go_on = [&](const SnapshotProgress& now) {
    if (is_cut) return !SignalRaised();
    is_cut = now.phase == "writing" || now.phase == "committing";
    const pybind11::gil_scoped_acquire held;
    // An exception stays set, and Block raises it.
    const auto answer =
        pybind11::reinterpret_steal<pybind11::object>(PyObject_CallFunction(
            before_cut.ptr(), "z", is_cut ? nullptr : now.waiting_for.c_str()));
    return answer.ptr() == Py_True;
  };
  return BlockForVersion(handle, [&](Cluster& cluster) {
    return PublishModel(cluster, name,
                        {.store = store,
                         .metrics = metrics,
                         .notes = notes,
                         .keep = keep,
                         .progress = go_on,
                         .make_default = make_default,
                         .allow_non_finite = allow_non_finite,
                         .force = force,
                         .continuous = continuous});
  });
}

VersionInfo LoadNamedVersion(ClusterHandle& handle, const ModelVersions& source,
                             const std::string& version,
                             const std::optional<std::string>& branch,
                             const LoadOptions& load) {
  const auto go_on = [](const SnapshotProgress&) { return !SignalRaised(); };
  return BlockForVersion(handle, [&](Cluster& cluster) {
    return branch ? BranchModel(cluster, source, version, *branch, go_on, load)
                  : ResumeModel(cluster, source, version, go_on, load);
  });
}

// Ctrl-C cancels it.
VersionInfo CopyStoredVersion(const ModelVersions& source,
                              const std::string& version,
                              const std::string& to) {
  const auto go_on = [](const SnapshotProgress&) { return !SignalRaised(); };
  VersionInfo copy;
  Block([&] {
    const Result<VersionInfo> result = source.Copy(version, to, go_on);
    if (result.ok()) copy = *result;
    return result.status();
  });
  return copy;
}

// Wraps a method, so that Ctrl-C ends the wait for it.
template <typename T, typename... Args>
auto AwaitedMethod(Result<T> (ModelVersions::*method)(Args...) const) {
  return [method](const ModelVersions& versions, Args... args) {
    return ValueOrRaise(
        AwaitBlocking([=] { return (versions.*method)(args...); }));
  };
}

void BindVersions(pybind11::module_& module) {
  pybind11::class_<VersionInfo>(module, "VersionInfo")
      .def("fields", [](const VersionInfo& x) {
        return pybind11::make_tuple(
            x.number, x.step, x.created_unix_ms / 1e3, x.metrics, x.notes,
            x.aliases, x.rows, x.bytes, x.new_bytes, x.snapshot, x.snapshot_url,
            x.run, x.days, x.day_count, x.warnings);
      });
  pybind11::class_<AliasChange>(module, "AliasChange")
      .def("fields", [](const AliasChange& x) {
        return pybind11::make_tuple(x.alias, x.action, x.previous, x.version,
                                    x.unix_ms / 1e3, x.notes, x.warnings,
                                    x.notice);
      });
  pybind11::class_<AliasOptions>(module, "AliasOptions")
      .def(pybind11::init<std::string, std::string, bool, bool, uint64_t>());
  pybind11::class_<ModelVersions>(module, "ModelVersions")
      .def(pybind11::init<std::string, std::string>())
      .def("all", AwaitedMethod(&ModelVersions::List))
      .def("get", AwaitedMethod(&ModelVersions::Get))
      .def("days", AwaitedMethod(&ModelVersions::ListDays))
      .def("history", AwaitedMethod(&ModelVersions::History))
      .def("promote", AwaitedMethod(&ModelVersions::Promote))
      .def("rollback", AwaitedMethod(&ModelVersions::Rollback))
      .def("unalias", AwaitedMethod(&ModelVersions::Unalias))
      .def("copy", CopyStoredVersion)
      .def("prune", AwaitedMethod(&ModelVersions::Prune))
      .def("retain", AwaitedMethod(&ModelVersions::Retain));
  module.def("find_version_store", FindStoreOfVersions);
  module.def("publish_model", PublishNamedModel);
  module.def("load_version", LoadNamedVersion);
}

}  // namespace

void BindModel(pybind11::module_& module) {
  module.def("list_models", ListModelsAsJson);
  module.def("show_model", ShowModelAsJson);
  module.def("copy_model", CopyNamedModel);
  module.def("rename_model", RenameNamedModel);
  module.def("make_staging_name", MakeStagingName);
  module.def("give_table_name", GiveNameToTable);
  module.def("delete_model", DeleteNamedModel);
  module.def("find_other_models_tables", FindTablesOfOthers);
  module.def("resumed_step",
             [](uint64_t saved, uint64_t rounds_since_save, uint64_t recorded) {
               return DeriveStep({saved, rounds_since_save, recorded, true},
                                 StepUse::kResume);
             });
  BindVersions(module);
}

}  // namespace paramo::python
