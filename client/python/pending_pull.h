// A pull whose result waits in C++ until Python asks for it. The asking thread
// can then read the response itself, which saves two thread switches (ADR 17).
#pragma once

#include <pybind11/pybind11.h>

#include <cstdint>
#include <memory>
#include <utility>

#include "client/python/handle.h"
#include "paramo/future.h"

namespace paramo::python {

// Keeps `arrays` alive until the pull is over, even if it is destroyed earlier.
// Threads: any, with the GIL.
class PendingPull {
 public:
  PendingPull(Future<Status> future, std::shared_ptr<void> arrays,
              std::weak_ptr<ClusterHandle> cluster)
      : future_(std::move(future)),
        arrays_(std::move(arrays)),
        cluster_(std::move(cluster)) {}
  ~PendingPull();
  PendingPull(const PendingPull&) = delete;
  PendingPull& operator=(const PendingPull&) = delete;

  // Calls `done` with the pull's error, or None. With `wait`, it first waits up
  // to kSignalsEvery for the response. If the pull has finished by then, `done`
  // runs on this thread; otherwise it runs later on the callback thread.
  // If `done` raises on this thread, the callback thread calls it again. Later
  // calls of Report ignore their `done`.
  void Report(const pybind11::object& done, bool wait);

 private:
  Future<Status> future_;
  std::shared_ptr<void> arrays_;  // shared with the task that releases them
  const std::weak_ptr<ClusterHandle> cluster_;
  uint64_t reports_ = 0;
};

}  // namespace paramo::python
