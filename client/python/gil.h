// Takes the GIL on threads that may outlive the interpreter.
#pragma once

#include <pybind11/pybind11.h>
#include <unistd.h>

namespace paramo::python {

// Runs `call`, which takes the GIL and throws nothing. Once the interpreter is
// exiting, Python before 3.14 ends a daemon thread there by unwinding it, which
// aborts the process at the first destructor. The thread sleeps instead.
template <typename Call>
auto SleepIfExiting(Call call) {
  try {
    return call();
  } catch (...) {
    for (;;) pause();
  }
}

// Like pybind11::gil_scoped_release, and safe in a daemon thread.
class GilReleased {
 public:
  GilReleased() = default;
  ~GilReleased() {
    SleepIfExiting([this] { PyEval_RestoreThread(state_); });
  }
  GilReleased(const GilReleased&) = delete;
  GilReleased& operator=(const GilReleased&) = delete;

 private:
  PyThreadState* const state_ = PyEval_SaveThread();
};

}  // namespace paramo::python
