// A push and its pulls, whose results wait in C++ until Python asks for them.
#pragma once

#include <memory>
#include <optional>
#include <utility>

#include "client/python/handle.h"
#include "paramo/job.h"

namespace paramo::python {

// Keeps `arrays` alive until the call is over, even if it is destroyed earlier.
// Threads: one at a time, with the GIL.
class PendingStep {
 public:
  // `futures.pull` may be invalid: `futures.push` then covers the pulls too.
  PendingStep(PushPullFutures futures, std::shared_ptr<void> arrays,
              std::weak_ptr<ClusterHandle> cluster)
      : futures_(std::move(futures)),
        arrays_(std::move(arrays)),
        cluster_(std::move(cluster)) {}
  ~PendingStep();
  PendingStep(const PendingStep&) = delete;
  PendingStep& operator=(const PendingStep&) = delete;

  // Each waits, and raises the error of its half or that of a signal handler.
  // Call them in this order. A repeated call has the same result.
  PushAck WaitForPush();
  void WaitForPull();
  // Waits until the push has a result, for at least `seconds`.
  bool IsAnswered(double seconds);

 private:
  template <typename T>
  bool WaitBriefly(Future<T>& future);
  template <typename T>
  T Take(Future<T>& future);

  PushPullFutures futures_;
  std::optional<Result<PushAck>> pushed_;
  Status pulled_;
  std::shared_ptr<void> arrays_;  // shared with the task that releases them
  const std::weak_ptr<ClusterHandle> cluster_;
};

}  // namespace paramo::python
