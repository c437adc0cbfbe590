// Membership in jobs: steps are calls.cc's.
#include "paramo/job.h"

#include <pybind11/pybind11.h>
#include <pybind11/stl.h>

#include <chrono>
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "client/python/bind.h"
#include "client/python/blocking.h"
#include "client/python/errors.h"
#include "client/python/handle.h"
#include "client/python/wait.h"
#include "paramo/batch_feed.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

using Milliseconds = std::chrono::milliseconds;
using Handle = std::shared_ptr<ClusterHandle>;
using JobHandle = ClusterHandle::JobHandle;

JobSpec SpecOf(const py::dict& in) {
  JobSpec spec;
  spec.name = in["name"].cast<std::string>();
  spec.sync = ValueOrRaise(Sync::Parse(in["sync"].cast<std::string>()));
  spec.workers = in["workers"].cast<uint32_t>();
  spec.epochs = in["epochs"].cast<uint32_t>();
  spec.examples = in["examples"].cast<uint64_t>();
  spec.batch = in["batch"].cast<uint32_t>();
  spec.lease = Milliseconds(in["lease_ms"].cast<int64_t>());
  return spec;
}

// Creates the job, or opens an equal one, and joins it.
std::shared_ptr<JobHandle> Join(const Handle& handle, const py::dict& in) {
  auto join = [use = handle->Open(),
               spec = SpecOf(in)]() -> Result<std::unique_ptr<Job>> {
    const Result<bool> created = (*use)->CreateJob(spec);
    if (!created.ok()) return created.status();
    return Job::Join(**use, spec.name);
  };
  return std::make_shared<JobHandle>(
      handle, ValueOrRaise(AwaitBlocking(std::move(join))));
}

std::shared_ptr<JobHandle> ListWorker(const Handle& handle,
                                      const std::string& name) {
  return std::make_shared<JobHandle>(handle, Job::List(**handle->Open(), name));
}

// Runs the signal handlers. The call that waits is unaware of Python, so their
// exception is raised when the interpreter next has control.
bool IsInterrupted() {
  if (!SignalRaised()) return false;
  const py::gil_scoped_acquire held;
  const auto raise = [](void* pending) {
    const std::unique_ptr<py::error_already_set> error(
        static_cast<py::error_already_set*>(pending));
    error->restore();
    return -1;
  };
  auto* error = new py::error_already_set();
  if (Py_AddPendingCall(raise, error) != 0) raise(error);
  return true;
}

void AwaitCoordinator(const Handle& handle, int64_t timeout_ms) {
  if (const auto use = handle->TryOpen()) {
    (*use)->AwaitCoordinator(Milliseconds(timeout_ms), IsInterrupted);
  }
}

// Calls `method` of the job on a thread of its own.
template <typename Method>
auto Ask(JobHandle& handle, Method method) {
  return AwaitBlocking([use = handle.cluster()->Open(), job = handle.job(),
                        method = std::move(method)]() mutable {
    auto answer = method(*job);
    job.reset();  // before `use`, which keeps its cluster
    return answer;
  });
}

void DeleteJob(const Handle& handle, const std::string& name) {
  RaiseUnlessOk(AwaitBlocking(
      [use = handle->Open(), name] { return Job::Delete(**use, name); }));
}

void ReportEnd(const Handle& handle, const std::string& name,
               const std::string& error, const std::string& model,
               const std::string& label, bool begins_run, uint64_t id) {
  const RunName run = {model, label, begins_run, id};
  RaiseUnlessOk(AwaitBlocking([use = handle->Open(), name, run, error] {
    return Job::ReportEnd(**use, name, run, error);
  }));
}

// In seconds; 0 if there is no such job.
double FetchJobLease(const Handle& handle, const std::string& name) {
  Result<JobReport> report = AwaitBlocking(
      [use = handle->Open(), name] { return Job::Find(**use, name); });
  if (report.status().code() == Code::kNotFound) return 0;
  const Milliseconds lease = ValueOrRaise(std::move(report)).spec.lease;
  return std::chrono::duration<double>(lease).count();
}

// Returns 0 if there is no such job.
uint32_t FetchJobWorkers(const Handle& handle, const std::string& name) {
  Result<JobReport> report = AwaitBlocking(
      [use = handle->Open(), name] { return Job::Find(**use, name); });
  if (report.status().code() == Code::kNotFound) return 0;
  return ValueOrRaise(std::move(report)).spec.workers;
}

bool IsJobWaiting(const Handle& handle, const std::string& name) {
  Result<JobReport> report = AwaitBlocking(
      [use = handle->Open(), name] { return Job::Find(**use, name); });
  return ValueOrRaise(std::move(report)).phase == JobPhase::kWaiting;
}

void SetData(JobHandle& handle, uint64_t examples, uint32_t batch,
             uint32_t epochs) {
  RaiseUnlessOk(Ask(
      handle, [=](Job& job) { return job.SetData(examples, batch, epochs); }));
}

// Returns ("batch", data shard), ("skip", clock), ("end", 0) or, soon enough
// for Ctrl-C, ("wait", 0).
std::pair<const char*, uint64_t> NextBatch(JobHandle& handle, uint64_t clock) {
  const auto use = handle.cluster()->Open();
  const std::shared_ptr<Job> job = handle.job();
  const BatchFeed::Item item = ValueOrRaise([&] {
    py::gil_scoped_release released;
    return job->feed().Next(clock, kSignalsEvery);
  }());
  switch (item.state) {
    case BatchFeed::State::kBatch:
      return {"batch", item.batch.data_shard};
    case BatchFeed::State::kSkip:
      return {"skip", item.skip_to};
    case BatchFeed::State::kEnd:
      return {"end", 0};
    default:
      return {"wait", 0};
  }
}

void FinishBatch(JobHandle& handle) {
  const auto use = handle.cluster()->Open();
  handle.job()->feed().FinishBatch();
}

void Barrier(JobHandle& handle, const std::string& name, int64_t deadline_ms) {
  RaiseUnlessOk(Ask(handle, [name, deadline_ms](Job& job) {
    return job.Barrier(name, Milliseconds(deadline_ms));
  }));
}

void Leave(JobHandle& handle, const std::string& error, bool is_failure) {
  const LeaveCause cause =
      is_failure ? LeaveCause::kFailure : LeaveCause::kInterruption;
  RaiseUnlessOk(Ask(handle, [=](Job& job) { return job.Leave(error, cause); }));
}

// `summary` is a result of StepMeter.summarize in step_meter.py. It may also
// have the worker's "steps".
void ReportProgress(JobHandle& handle, uint64_t clock, uint64_t examples,
                    const py::dict& summary) {
  WorkerProgress progress;
  progress.clock = clock;
  progress.examples = examples;
  if (summary.contains("steps")) {
    progress.steps = summary["steps"].cast<uint64_t>();
  }
  progress.loss = summary["loss"].cast<double>();
  progress.step_ms_p50 = summary["p50"].cast<double>();
  progress.step_ms_p99 = summary["p99"].cast<double>();
  progress.input_ms = summary["input"].cast<double>();
  progress.pull_ms = summary["pull"].cast<double>();
  progress.compute_ms = summary["compute"].cast<double>();
  progress.push_ms = summary["push"].cast<double>();
  progress.wait_ms = summary["wait"].cast<double>();
  progress.pushes = summary["pushes"].cast<uint64_t>();
  progress.pulls = summary["pulls"].cast<uint64_t>();
  progress.push_bytes = summary["bytes_sent"].cast<uint64_t>();
  progress.pull_bytes = summary["bytes_received"].cast<uint64_t>();
  handle.job()->Report(progress);
}

// Returns None while the workers agree on their last step.
std::optional<bool> StopsAt(JobHandle& handle, uint64_t step) {
  const StopVerdict verdict = handle.job()->CheckStop(step);
  if (verdict == StopVerdict::kUndecided) return std::nullopt;
  return verdict == StopVerdict::kStop;
}

const char* PhaseName(JobPhase phase) {
  const char* const names[] = {"waiting", "running", "done", "stopped",
                               "failed"};
  return names[static_cast<int>(phase)];
}

}  // namespace

void BindJob(py::module_& module) {
  py::class_<JobHandle, std::shared_ptr<JobHandle>>(module, "Job")
      .def("set_timeout",
           [](JobHandle& handle, int64_t timeout_ms) {
             handle.job()->set_timeout(Milliseconds(timeout_ms));
           })
      .def("set_data", &SetData)
      .def("next_batch", &NextBatch)
      .def("finish_batch", &FinishBatch)
      .def("barrier", &Barrier)
      .def("leave", &Leave, py::arg("error"), py::arg("is_failure") = false)
      .def("stops_at", &StopsAt)
      .def("keep_progress",
           [](JobHandle& handle) { handle.job()->KeepProgress(); })
      .def("report", &ReportProgress)
      .def("report_place",
           [](JobHandle& handle, std::optional<uint32_t> rank,
              std::optional<uint64_t> collectives) {
             handle.job()->ReportPlace({rank, collectives});
           })
      .def(
          "name_run",
          [](JobHandle& handle, const std::string& model,
             const std::string& label, bool begins_run, uint64_t id) {
            RaiseUnlessOk(
                handle.job()->NameRun({model, label, begins_run, id}));
          },
          py::arg("model"), py::arg("label"), py::arg("begins_run") = false,
          py::arg("id") = 0)
      .def("report_metric",
           [](JobHandle& handle, const std::string& name, double value) {
             RaiseUnlessOk(handle.job()->ReportMetric(name, value));
           })
      .def("set_state",
           [](JobHandle& handle, int state) {
             handle.job()->SetState(static_cast<WorkerState>(state));
           })
      .def_property_readonly(
          "rank", [](JobHandle& handle) { return handle.job()->rank(); })
      .def_property_readonly(
          "first_clock",
          [](JobHandle& handle) { return handle.job()->first_clock(); })
      .def_property_readonly(
          "has_data",
          [](JobHandle& handle) { return handle.job()->spec().examples != 0; })
      .def_property_readonly(
          "member", [](JobHandle& handle) { return handle.job()->member(); })
      .def_property_readonly("phase", [](JobHandle& handle) {
        return PhaseName(handle.job()->phase());
      });
  module.attr("Cluster").attr("delete_job") =
      py::cpp_function(&DeleteJob, py::name("delete_job"),
                       py::is_method(module.attr("Cluster")));
  module.attr("Cluster").attr("job_lease") =
      py::cpp_function(&FetchJobLease, py::name("job_lease"),
                       py::is_method(module.attr("Cluster")));
  module.attr("Cluster").attr("job_workers") =
      py::cpp_function(&FetchJobWorkers, py::name("job_workers"),
                       py::is_method(module.attr("Cluster")));
  module.attr("Cluster").attr("is_job_waiting") =
      py::cpp_function(&IsJobWaiting, py::name("is_job_waiting"),
                       py::is_method(module.attr("Cluster")));
  module.attr("Cluster").attr("list_worker") =
      py::cpp_function(&ListWorker, py::name("list_worker"),
                       py::is_method(module.attr("Cluster")));
  module.attr("Cluster").attr("report_end") =
      py::cpp_function(&ReportEnd, py::name("report_end"),
                       py::is_method(module.attr("Cluster")), py::arg("name"),
                       py::arg("error"), py::arg("model"), py::arg("label"),
                       py::arg("begins_run"), py::arg("id") = 0);
  module.attr("Cluster").attr("await_coordinator") =
      py::cpp_function(&AwaitCoordinator, py::name("await_coordinator"),
                       py::is_method(module.attr("Cluster")));
  module.attr("Cluster").attr("join") = py::cpp_function(
      &Join, py::name("join"), py::is_method(module.attr("Cluster")));
}

}  // namespace paramo::python
