// Snapshots and imports. The dictionaries hold the fields of the classes in
// paramo/snapshot.py.
#include "paramo/snapshot.h"

#include <pybind11/pybind11.h>
#include <pybind11/stl.h>

#include <exception>
#include <set>
#include <span>

#include "client/import/importer.h"
#include "client/python/bind.h"
#include "client/python/blocking.h"
#include "client/python/errors.h"
#include "client/python/handle.h"
#include "client/python/wait.h"
#include "paramo/checkpoint.h"
#include "paramo/model.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

using Names = std::vector<std::string>;
using Text = const std::string&;
using py::arg;

// Runs `call` without the GIL. An exception from `progress` or from a signal
// handler cancels the call and is raised once the call has cleaned up.
template <typename Call>
auto RunWithProgress(const py::object& progress, Call call) {
  std::exception_ptr raised;
  const ProgressCallback callback = [&](const SnapshotProgress& now) {
    const py::gil_scoped_acquire acquired;
    try {
      if (PyErr_CheckSignals() != 0) throw py::error_already_set();
      progress(now.phase, now.done, now.total, now.attempt, now.bytes_written,
               now.waiting_for);
    } catch (const py::error_already_set&) {
      raised = std::current_exception();
    }
    return raised == nullptr;
  };
  auto result = [&] {
    const py::gil_scoped_release released;
    return call(callback);
  }();
  if (raised != nullptr) std::rethrow_exception(raised);
  return ValueOrRaise(std::move(result));
}

template <typename Call>
auto AwaitCoordinator(ClusterHandle& handle, Call call) {
  return AwaitBlocking([use = handle.Open(), call]() mutable {
    return call(**std::exchange(use, nullptr));
  });
}

py::dict InfoFields(const SnapshotInfo& info) {
  py::dict tables;
  for (const auto& [spec, rows, bytes] : info.tables) {
    tables[spec.name.c_str()] =
        py::make_tuple(spec.dim, py::tuple(py::cast(spec.shape)),
                       spec.rule.name, rows, bytes, spec.storage);
  }
  return py::dict(
      arg("name") = info.name, arg("error") = info.error,
      arg("created") = info.created_unix_ms / 1e3, arg("parent") = info.parent,
      arg("schedule") = info.schedule, arg("rows") = info.rows,
      arg("bytes") = info.bytes, arg("new_bytes") = info.new_bytes,
      arg("tables") = tables, arg("jobs") = info.jobs,
      arg("warnings") = info.warnings, arg("cluster") = info.cluster,
      arg("coordinator") = info.coordinator, arg("pinned") = info.pinned);
}

py::dict CreateNamed(ClusterHandle& handle, Text name, Text url,
                     const Names& tables, bool full,
                     const py::object& progress) {
  const auto use = handle.Open();
  const CreatedSnapshot done = RunWithProgress(progress, [&](const auto& fn) {
    return CreateSnapshot(**use, name, url, {tables, full, fn});
  });
  return py::dict(
      arg("rows") = done.rows, arg("bytes_written") = done.bytes_written,
      arg("seconds") = done.seconds, arg("pause_seconds") = done.pause_seconds,
      arg("attempts") = done.attempts, arg("warnings") = done.warnings);
}

RestoreOptions WithModels(ClusterHandle& handle, Text name, Text url,
                          const Names& models, RestoreOptions options) {
  return ValueOrRaise(AwaitCoordinator(
      handle, [=](Cluster& cluster) mutable -> Result<RestoreOptions> {
        const Status status = SelectModels(cluster, name, url, models, options);
        if (!status.ok()) return status;
        return options;
      }));
}

py::dict RestoreNamed(ClusterHandle& handle, Text name, Text url,
                      const Names& tables,
                      const std::map<std::string, std::string>& rename,
                      Text prefix, bool overwrite, bool jobs, int newer_jobs,
                      const Names& models, const LoadOptions& load,
                      bool publish, const py::object& progress) {
  RestoreOptions options = WithModels(handle, name, url, models,
                                      {tables,
                                       rename,
                                       prefix,
                                       overwrite,
                                       jobs,
                                       {},
                                       static_cast<NewerJobs>(newer_jobs),
                                       {},
                                       load,
                                       publish});
  const auto use = handle.Open();
  return InfoFields(RunWithProgress(progress, [&](const auto& fn) {
    options.progress = fn;
    return RestoreSnapshot(**use, name, url, options);
  }));
}

void RestoreKeepingRows(ClusterHandle& handle, Text name, Text url,
                        const std::map<std::string, std::string>& tables,
                        const py::object& progress) {
  RestoreOptions options;
  for (const auto& names : tables) options.tables.push_back(names.first);
  options.rename = tables;
  options.jobs = false;
  options.keep_rows = true;
  const auto use = handle.Open();
  RunWithProgress(progress, [&](const auto& fn) {
    options.progress = fn;
    return RestoreSnapshot(**use, name, url, options);
  });
}

bool LoadSavedRows(ClusterHandle& handle, const Table& target, Text name,
                   Text url, Text table, int part, bool dry_run, Text probe,
                   const py::object& progress) {
  const auto use = handle.Open();
  return RunWithProgress(progress, [&](const auto& fn) {
    return LoadSnapshotRows(
        **use, target, name, url,
        {table, static_cast<RowPart>(part), dry_run, probe, fn});
  });
}

uint32_t FetchDateOfRows(ClusterHandle& handle) {
  return ValueOrRaise(AwaitCoordinator(handle, &FetchRowDate));
}

// The width, the rows and the seed of each table.
std::map<std::string, std::tuple<uint32_t, uint64_t, uint64_t>>
DescribeSavedTables(Text name, Text url) {
  const SnapshotInfo info =
      ValueOrRaise(AwaitBlocking([=] { return DescribeSnapshot(name, url); }));
  std::map<std::string, std::tuple<uint32_t, uint64_t, uint64_t>> tables;
  for (const auto& [spec, rows, bytes] : info.tables) {
    tables[spec.name] = {spec.dim, rows, spec.seed};
  }
  return tables;
}

py::tuple PlanNamed(ClusterHandle& handle, Text name, Text url,
                    const Names& tables,
                    const std::map<std::string, std::string>& rename,
                    Text prefix, bool overwrite, bool jobs, int newer_jobs,
                    const Names& models) {
  const RestoreOptions options =
      WithModels(handle, name, url, models,
                 {tables,
                  rename,
                  prefix,
                  overwrite,
                  jobs,
                  {},
                  static_cast<NewerJobs>(newer_jobs)});
  const RestorePlan plan =
      ValueOrRaise(AwaitCoordinator(handle, [=](Cluster& cluster) {
        return PlanRestore(cluster, name, url, options);
      }));
  py::list steps;
  for (const RestorePlan::Step& step : plan.steps) {
    steps.append(py::make_tuple(step.kind, step.name, step.action));
  }
  return py::make_tuple(steps, plan.warnings, plan.refusal.message());
}

py::list ListStored(Text url) {
  py::list infos;
  for (const SnapshotInfo& info :
       ValueOrRaise(AwaitBlocking([url] { return ListSnapshots(url); }))) {
    infos.append(InfoFields(info));
  }
  return infos;
}

py::dict DescribeStored(Text name, Text url) {
  return InfoFields(
      ValueOrRaise(AwaitBlocking([=] { return DescribeSnapshot(name, url); })));
}

py::dict VerifyStored(Text name, Text url, const py::object& progress) {
  return InfoFields(RunWithProgress(
      progress, [&](const auto& fn) { return VerifySnapshot(name, url, fn); }));
}

uint64_t DeleteStored(Text name, Text url) {
  return ValueOrRaise(AwaitBlocking([=] { return DeleteSnapshot(name, url); }));
}

void PinStored(Text name, Text url, bool pinned) {
  RaiseUnlessOk(AwaitBlocking([=] {
    return pinned ? PinSnapshot(name, url) : UnpinSnapshot(name, url);
  }));
}

uint64_t CopyStored(Text name, Text url, Text to, Text new_name,
                    const py::object& progress) {
  return RunWithProgress(progress, [&](const auto& fn) {
    return CopySnapshot(name, url, {to, new_name, fn});
  });
}

py::tuple ExportStored(Text name, Text url, Text table, Text file, Text since,
                       const py::object& progress) {
  const ExportedRows done = RunWithProgress(progress, [&](const auto& fn) {
    return ExportSnapshot(name, url, {table, file, since, fn});
  });
  return py::make_tuple(done.rows, done.deleted, done.warnings);
}

void SetSchedule(ClusterHandle& handle, Text name, Text url,
                 const Names& tables, double every, double mtbf, uint32_t keep,
                 double rewrite_after) {
  RaiseUnlessOk(AwaitCoordinator(handle, [=](Cluster& cluster) {
    return SetSnapshotSchedule(
        cluster, {name, url, tables, every, mtbf, keep, rewrite_after});
  }));
}

py::list ListSchedules(ClusterHandle& handle) {
  py::list schedules;
  for (const SnapshotScheduleStatus& status :
       ValueOrRaise(AwaitCoordinator(handle, &ListSnapshotSchedules))) {
    const SnapshotSchedule& schedule = status.schedule;
    schedules.append(
        py::dict(arg("name") = schedule.name, arg("url") = schedule.url,
                 arg("tables") = schedule.tables, arg("keep") = schedule.keep,
                 arg("adaptive") = schedule.interval_seconds == 0,
                 arg("interval_seconds") = status.interval_seconds,
                 arg("cost_seconds") = status.cost_seconds,
                 arg("mtbf_seconds") = status.mtbf_seconds,
                 arg("next") = status.next_unix_ms / 1e3,
                 arg("last_snapshot") = status.last_snapshot,
                 arg("last_error") = status.last_error,
                 arg("last_warnings") = status.last_warnings,
                 arg("last_rewrite") = status.last_rewrite,
                 arg("rewrite_after") = schedule.rewrite_after_seconds));
  }
  return schedules;
}

void DeleteSchedule(ClusterHandle& handle, Text name) {
  RaiseUnlessOk(AwaitCoordinator(handle, [name](Cluster& cluster) {
    return DeleteSnapshotSchedule(cluster, name);
  }));
}

// Each array is a file's path and a name.
using NamedArrays = std::vector<std::pair<std::string, std::string>>;

std::vector<client::PartName> ToPartNames(const NamedArrays& arrays) {
  std::vector<client::PartName> names;
  names.reserve(arrays.size());
  for (const auto& [path, array] : arrays) names.push_back({path, array});
  return names;
}

std::vector<client::ImportPart> FindNamedParts(const NamedArrays& parts,
                                               const NamedArrays& others) {
  auto found = client::FindParts(ToPartNames(parts), ToPartNames(others));
  RaiseUnlessOk(client::FromFileStatus(found.status()));
  return *std::move(found);
}

// Returns those of `others` that are scales of the parts.
std::set<NamedArrays::value_type> FindPartScales(const NamedArrays& parts,
                                                 const NamedArrays& others) {
  std::set<NamedArrays::value_type> scales;
  for (const client::ImportPart& part : FindNamedParts(parts, others)) {
    if (part.scale) scales.emplace(part.scale->path, part.scale->array.name);
  }
  return scales;
}

// Calls `take` with a bytearray of float32 for each piece of the values.
void ReadNamedParts(const NamedArrays& parts, const NamedArrays& scales,
                    const py::object& take) {
  std::exception_ptr raised;
  const auto pass = [&](const ArrayHeader&, uint64_t,
                        std::span<const float> values) {
    try {
      take(py::bytearray(reinterpret_cast<const char*>(values.data()),
                         values.size_bytes()));
    } catch (const py::error_already_set&) {
      raised = std::current_exception();
    }
    return raised == nullptr ? absl::OkStatus() : absl::CancelledError();
  };
  const absl::Status status =
      client::ForEachPiece(FindNamedParts(parts, scales), pass);
  if (raised != nullptr) std::rethrow_exception(raised);
  RaiseUnlessOk(client::FromFileStatus(status));
}

// Returns the number of rows.
uint64_t ImportParts(ClusterHandle& cluster, const Table& table,
                     const NamedArrays& parts, const NamedArrays& scales) {
  const std::vector<client::ImportPart> found = FindNamedParts(parts, scales);
  const auto use = cluster.Open();
  uint64_t rows = 0;
  Block([&] {
    const Result<uint64_t> imported =
        client::ImportNumberedRows(**use, table, found, SignalRaised);
    if (imported.ok()) rows = *imported;
    return imported.status();
  });
  return rows;
}

}  // namespace

void BindSnapshot(py::module_& module) {
  py::class_<LoadOptions>(module, "LoadOptions")
      .def(py::init<uint32_t, std::string, uint32_t, uint32_t, bool>());
  module.def("create_snapshot", &CreateNamed);
  module.def("restore_snapshot", &RestoreNamed);
  module.def("restore_keeping_rows", &RestoreKeepingRows);
  module.def("load_snapshot_rows", &LoadSavedRows);
  module.def("fetch_row_date", &FetchDateOfRows);
  module.def("describe_saved_tables", &DescribeSavedTables);
  module.def("plan_restore", &PlanNamed);
  module.def("pin_snapshot", &PinStored);
  module.def("copy_snapshot", &CopyStored);
  module.def("list_snapshots", &ListStored);
  module.def("describe_snapshot", &DescribeStored);
  module.def("verify_snapshot", &VerifyStored);
  module.def("delete_snapshot", &DeleteStored);
  module.def("export_snapshot", &ExportStored);
  module.def("find_scales", &FindPartScales);
  module.def("read_parts", &ReadNamedParts);
  module.def("import_parts", &ImportParts, arg("cluster"), arg("table"),
             arg("parts"), arg("scales") = NamedArrays());
  module.def("set_schedule", &SetSchedule);
  module.def("list_schedules", &ListSchedules);
  module.def("delete_schedule", &DeleteSchedule);
}

}  // namespace paramo::python
