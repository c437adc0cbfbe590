#include "client/python/pending_pull.h"

#include "client/python/callbacks.h"
#include "client/python/errors.h"
#include "client/python/wait.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

void CallDone(const Status& status, const py::object& done) {
  done(status.ok() ? py::none() : MakeError(status));
}

}  // namespace

PendingPull::~PendingPull() {
  if (!future_.valid() || future_.ready()) return;
  future_.then([arrays = std::move(arrays_)](const Status&) mutable {
    PostCallback([arrays = std::move(arrays)] {});
  });
}

void PendingPull::Report(const py::object& done, bool wait) {
  if (++reports_ > 1) return;
  Future<Status> future = std::move(future_);
  std::shared_ptr<void> arrays = std::move(arrays_);
  const auto cluster = wait ? cluster_.lock() : nullptr;
  auto use = cluster != nullptr ? cluster->TryOpen() : nullptr;
  if (use != nullptr && !future.ready()) {
    const py::gil_scoped_release released;
    future.wait_for(kSignalsEvery);
  }
  // Another thread may have added a callback, which must not run on this one.
  if (!future.ready() || reports_ > 1) {
    return PostWhenReady(std::move(future), std::move(arrays), done, CallDone);
  }
  use.reset();
  const Status status = future.get();
  try {
    CallDone(status, done);
  } catch (const py::error_already_set&) {  // usually Ctrl-C
    Promise<Status> again;
    again.Set(status);
    PostWhenReady(again.future(), std::move(arrays), done, CallDone);
    throw;
  }
}

}  // namespace paramo::python
