// For calls that block on the calling thread and poll for interruptions.
#pragma once

#include <pybind11/pybind11.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "client/python/errors.h"

namespace paramo::python {

// Runs `call` without the GIL. Raises its error, or that of a signal handler.
template <typename Call>
void Block(Call call) {
  Status status;
  {
    const pybind11::gil_scoped_release released;
    status = call();
  }
  if (PyErr_Occurred() != nullptr) throw pybind11::error_already_set();
  RaiseUnlessOk(status);
}

// Python runs signal handlers only on the main thread.
inline bool SignalRaised() {
  if (syscall(SYS_gettid) != getpid()) return false;
  const pybind11::gil_scoped_acquire held;
  return PyErr_Occurred() != nullptr || PyErr_CheckSignals() != 0;
}

}  // namespace paramo::python
