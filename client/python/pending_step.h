// One step of an optimizer: its push, and the pulls that follow the push.
#pragma once

#include <pybind11/pybind11.h>

#include <cstddef>
#include <future>
#include <memory>
#include <optional>

#include "client/python/call_parts.h"
#include "client/python/handle.h"
#include "paramo/job.h"

namespace paramo::python {

// Keeps its arrays alive until the call is over, even if it is destroyed
// earlier. Arguments and results are described in paramo/_core.pyi.
// Threads: one at a time, with the GIL.
class PendingStep {
 public:
  PendingStep(ClusterHandle& cluster, const pybind11::list& receipts,
              bool overlaps);
  ~PendingStep();
  PendingStep(const PendingStep&) = delete;
  PendingStep& operator=(const PendingStep&) = delete;

  // The push, to which StepPlan adds the gradients.
  Call<PushPart>& push() { return arrays_->push; }
  size_t CountRows() const;
  // Raises RESOURCE_EXHAUSTED if the servers have no room for the gradients.
  void Admit();
  void Clear();

  // `job` is null outside a job, and `options.ends_step` is then unused.
  void Send(ClusterHandle::JobHandle* job, const pybind11::list& pulls,
            const StepOptions& options);

  // Each waits, and raises the error of its half or that of a signal handler.
  // Call them in this order. A repeated call has the same result.
  PushAck WaitForPush();
  void WaitForPull();
  // Waits until the push has a result, for at least `seconds`.
  bool IsAnswered(double seconds);
  // Whether none of these methods would wait.
  bool IsOver() const;

 private:
  struct Arrays {
    Call<PushPart> push;
    Call<PullPart> pull;
  };

  std::shared_ptr<ClusterHandle> LockCluster() const;
  // Each returns whether the event has come within kSignalsEvery.
  bool WaitUntilStarted();
  template <typename T>
  bool WaitBriefly(Future<T>& future);
  template <typename T>
  T Take(Future<T>& future);

  const std::weak_ptr<ClusterHandle> cluster_;
  const pid_t process_;
  const bool overlaps_;
  std::shared_ptr<Arrays> arrays_;  // shared with the task that releases them
  size_t receipts_ = 0;             // the parts before the gradients
  // While this is valid, the connection's sender may write `futures_`.
  std::shared_future<void> starting_;
  // `pull` may be invalid: `push` then covers the pulls too.
  PushPullFutures futures_;
  std::optional<Result<PushAck>> pushed_;
  Status pulled_;
};

}  // namespace paramo::python
