#include "client/python/pending_step.h"

#include <pybind11/pybind11.h>

#include <chrono>

#include "client/python/callbacks.h"
#include "client/python/errors.h"
#include "client/python/wait.h"

namespace py = pybind11;

namespace paramo::python {

PendingStep::~PendingStep() {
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

template <typename T>
bool PendingStep::WaitBriefly(Future<T>& future) {
  if (future.ready()) return true;
  // A cluster that is closed fails its calls; one that is gone has done so.
  const std::shared_ptr<ClusterHandle> cluster = cluster_.lock();
  if (cluster == nullptr) throw py::value_error("the cluster is closed");
  const auto use = cluster->Open();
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

PushAck PendingStep::WaitForPush() {
  if (!pushed_.has_value()) pushed_.emplace(Take(futures_.push));
  return ValueOrRaise(Result<PushAck>(*pushed_));
}

void PendingStep::WaitForPull() {
  if (futures_.pull.valid()) pulled_ = Take(futures_.pull);
  RaiseUnlessOk(pulled_);
}

}  // namespace paramo::python
