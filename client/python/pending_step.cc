#include "client/python/pending_step.h"

#include <unistd.h>

#include <chrono>
#include <span>
#include <utility>

#include "client/python/bind.h"
#include "client/python/callbacks.h"
#include "client/python/errors.h"
#include "client/python/gil.h"
#include "client/python/wait.h"
#include "common/base/fault_point.h"
#include "common/base/kept_push.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// The job comes second, so that it is destroyed while its cluster is open.
struct StepCaller {
  PushPullFutures Start(std::span<const PushPart> pushes,
                        std::span<const PullPart> pulls,
                        const StepOptions& options) const {
    if (job != nullptr) return job->PushPullAsync(pushes, pulls, options);
    const PushOptions alone = {.deadline = options.deadline,
                               .is_admitted = options.is_admitted};
    return {(*use)->PushPullAsync(pushes, pulls, alone), {}};
  }

  std::shared_ptr<ClusterHandle::Use> use;
  std::shared_ptr<Job> job;
};

void SendStep(PendingStep& step, const py::list& pulls,
              ClusterHandle::JobHandle* job, bool is_kept, uint64_t clock,
              uint32_t examples, uint64_t data_position, int64_t deadline_ms) {
  const StepOptions options = {
      .clock = clock,
      .examples = examples,
      .data_position = data_position,
      .deadline =
          is_kept ? kUntilAnswered : std::chrono::milliseconds(deadline_ms),
      .ends_step = true,
      .is_admitted = true};
  step.Send(job, pulls, options);
}

}  // namespace

PendingStep::PendingStep(ClusterHandle& cluster, const py::list& receipts,
                         bool overlaps)
    : cluster_(cluster.weak_from_this()),
      process_(getpid()),
      overlaps_(overlaps),
      arrays_(std::make_shared<Arrays>()) {
  // The program may change its gradients while they are in flight.
  if (overlaps) push().memory.CopyWritableFloats();
  AddPushParts(receipts, /*initial=*/false, push());
  receipts_ = push().parts.size();
}

PendingStep::~PendingStep() {
  if (starting_.valid()) {
    if (getpid() != process_) return;  // a forked child has no sender
    const GilReleased released;
    starting_.wait();
  }
  const auto keep_until = [this](auto& future) {
    if (future.ready()) return;
    future.then([arrays = std::move(arrays_)](const auto& outcome) mutable {
      if constexpr (requires { outcome.status(); }) LogUnreadPush(outcome);
      PostCallback([arrays = std::move(arrays)] {});
    });
  };
  if (futures_.pull.valid()) {
    keep_until(futures_.pull);
  } else if (futures_.push.valid()) {
    keep_until(futures_.push);
  }
}

std::shared_ptr<ClusterHandle> PendingStep::LockCluster() const {
  std::shared_ptr<ClusterHandle> cluster = cluster_.lock();
  if (cluster == nullptr) throw py::value_error("the cluster is closed");
  return cluster;
}

size_t PendingStep::CountRows() const {
  size_t rows = 0;
  for (const PushPart& part : arrays_->push.parts) rows += part.keys.size();
  return rows;
}

void PendingStep::Admit() {
  const auto use = LockCluster()->Open();
  if (!(*use)->MayRefuseStep()) return;
  const auto gradients = std::span(push().parts).subspan(receipts_);
  RaiseUnlessOk(Await<Status>([&] { return (*use)->AdmitStepAsync(gradients); },
                              arrays_));
}

void PendingStep::Clear() {
  push().parts.clear();
  receipts_ = 0;
}

void PendingStep::Send(ClusterHandle::JobHandle* job, const py::list& pulls,
                       const StepOptions& options) {
  const std::shared_ptr<ClusterHandle> cluster = LockCluster();
  StepCaller caller = {cluster->Open(), job == nullptr ? nullptr : job->job()};
  AddPullParts(pulls, arrays_->pull);
  auto start = [this, caller = std::move(caller), options] {
    FaultPoint("run.step.sending");
    futures_ = caller.Start(push().parts, arrays_->pull.parts, options);
  };
  if (overlaps_) {
    starting_ = cluster->sender().Run(std::move(start));
    return;
  }
  cluster->WaitForSender();
  const py::gil_scoped_release released;
  start();
}

bool PendingStep::WaitUntilStarted() {
  if (!starting_.valid()) return true;
  if (getpid() != process_) LockCluster()->Open();  // raises the error
  if (!WaitOneSlice(starting_)) return false;
  std::exchange(starting_, {}).get();
  return true;
}

template <typename T>
bool PendingStep::WaitBriefly(Future<T>& future) {
  if (!WaitUntilStarted()) return false;
  if (!future.valid()) throw py::value_error("the step was not sent");
  if (future.ready()) return true;
  // A cluster that is closed fails its calls; one that is gone has done so.
  const auto use = LockCluster()->Open();
  {
    const py::gil_scoped_release released;
    if (future.wait_for(kSignalsEvery)) return true;
  }
  if (PyErr_CheckSignals() != 0) throw py::error_already_set();
  return false;
}

template <typename T>
T PendingStep::Take(Future<T>& future) {
  while (!WaitBriefly(future)) continue;
  return std::exchange(future, {}).get();
}

bool PendingStep::IsAnswered(double seconds) {
  using Steady = std::chrono::steady_clock;
  const Steady::time_point start = Steady::now();
  while (!pushed_.has_value() && !WaitBriefly(futures_.push)) {
    const std::chrono::duration<double> waited = Steady::now() - start;
    if (waited.count() >= seconds) return false;
  }
  return true;
}

bool PendingStep::IsOver() const {
  if (starting_.valid() && !IsReady(starting_)) return false;
  const auto is_over = [](const auto& future) {
    return !future.valid() || future.ready();
  };
  return is_over(futures_.push) && is_over(futures_.pull);
}

PushAck PendingStep::WaitForPush() {
  if (!pushed_.has_value()) pushed_.emplace(Take(futures_.push));
  return ValueOrRaise(Result<PushAck>(*pushed_));
}

void PendingStep::WaitForPull() {
  if (futures_.pull.valid()) pulled_ = Take(futures_.pull);
  RaiseUnlessOk(pulled_);
}

void BindPendingStep(py::module_& module) {
  py::class_<PendingStep>(module, "PendingStep")
      .def(py::init<ClusterHandle&, const py::list&, bool>())
      .def("count_rows", &PendingStep::CountRows)
      .def("admit", &PendingStep::Admit)
      .def("clear", &PendingStep::Clear)
      .def("send", &SendStep, py::arg("pulls"), py::arg("job"),
           py::arg("is_kept"), py::arg("clock"), py::arg("examples") = 1,
           py::arg("data_position") = 0, py::arg("deadline_ms") = 0)
      .def("wait_for_push",
           [](PendingStep& step) { return TupleOf(step.WaitForPush()); })
      .def("is_answered", &PendingStep::IsAnswered)
      .def("is_over", &PendingStep::IsOver)
      .def("wait_for_pull", &PendingStep::WaitForPull);
}

}  // namespace paramo::python
