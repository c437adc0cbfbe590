// Waiting without the GIL, in slices, so that Ctrl-C ends it.
#pragma once

#include <pybind11/pybind11.h>

#include <chrono>
#include <cstdio>
#include <future>
#include <memory>
#include <thread>
#include <type_traits>
#include <utility>

#include "client/python/callbacks.h"
#include "paramo/future.h"
#include "paramo/options.h"

namespace paramo::python {

// How long a Ctrl-C may go unnoticed; the promise is 100 ms.
inline constexpr std::chrono::milliseconds kSignalsEvery{30};

inline bool IsReady(const std::shared_future<void>& future) {
  return future.wait_for(std::chrono::seconds(0)) == std::future_status::ready;
}

// Returns whether `future` is ready within kSignalsEvery. Throws what a signal
// handler raises.
inline bool WaitOneSlice(const std::shared_future<void>& future) {
  if (IsReady(future)) return true;
  {
    const pybind11::gil_scoped_release released;
    if (future.wait_for(kSignalsEvery) == std::future_status::ready) return true;
  }
  if (PyErr_CheckSignals() != 0) throw pybind11::error_already_set();
  return false;
}

// Reports the failure of a push that its caller no longer waits for.
inline void LogUnreadPush(const Result<PushAck>& ack) {
  if (ack.ok()) return;
  std::fprintf(stderr, "paramo: an interrupted push has failed: %s\n",
               ack.status().message().c_str());
}

// Calls `start`, without the GIL, and waits for the future that it returns.
// Throws what a signal handler raises. The call then goes on by itself, and
// what it uses, `held`, is kept until it is over.
template <typename T, typename Start, typename Held>
T Await(Start start, std::shared_ptr<Held> held) {
  namespace py = pybind11;
  Future<T> future;
  {
    py::gil_scoped_release released;
    future = start();
    if (future.wait_for(kSignalsEvery)) return future.get();
  }
  while (PyErr_CheckSignals() == 0) {
    py::gil_scoped_release released;
    if (future.wait_for(kSignalsEvery)) return future.get();
  }
  py::error_already_set interrupted;
  future.then([held = std::move(held)](const T& outcome) mutable {
    if constexpr (std::is_same_v<T, Result<PushAck>>) LogUnreadPush(outcome);
    if (held != nullptr) PostCallback([held = std::move(held)] {});
  });
  throw interrupted;
}

// The same for a call that blocks, on a thread of its own. `call` owns what it
// uses, none of it Python's.
template <typename Call>
auto AwaitBlocking(Call call) {
  using T = decltype(call());
  Promise<T> promise;
  auto start = [&promise, &call] {
    std::thread([promise, call = std::move(call)]() mutable {
      promise.Set(call());
    }).detach();
    return promise.future();
  };
  return Await<T>(start, std::shared_ptr<void>());
}

// Calls answer(outcome, done) on the callback thread when `future` is ready.
template <typename T, typename Held, typename Answer>
void PostWhenReady(Future<T> future, std::shared_ptr<Held> held,
                   pybind11::object done, Answer answer) {
  // Shared, because a std::function must be copyable and a copy of a Python
  // object needs the GIL.
  auto callback = std::make_shared<pybind11::object>(std::move(done));
  future.then([held = std::move(held), callback = std::move(callback),
               answer](T outcome) mutable {
    PostCallback([held = std::move(held), callback = std::move(callback),
                  answer, outcome = std::move(outcome)] {
      try {
        answer(outcome, *callback);
      } catch (pybind11::error_already_set& error) {
        error.discard_as_unraisable("paramo: a future's callback");
      }
    });
  });
}

}  // namespace paramo::python
