// Delays a request to stop while a step is in progress.
#pragma once

#include <optional>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"

namespace paramo {

// A rank that left in the middle of an all-reduce would let some ranks apply
// the step and others drop it. Threads: any.
class StopGrace {
 public:
  // A third of the time that Kubernetes gives a pod by default.
  static constexpr absl::Duration kLength = absl::Seconds(10);

  explicit StopGrace(const Clock& clock) : clock_(clock) {}

  // Waits for a group to form are not delayed.
  void set_training(bool training) {
    MutexLock lock(mu_);
    training_ = training;
  }

  // During training, returns OK for CANCELLED until kLength after the first
  // one. Otherwise returns `status`.
  absl::Status Filter(absl::Status status) const {
    if (!absl::IsCancelled(status)) return status;
    MutexLock lock(mu_);
    if (!training_) return status;
    if (!end_) end_ = clock_.Now() + kLength;
    return clock_.Now() < *end_ ? absl::OkStatus() : status;
  }

 private:
  const Clock& clock_;
  mutable Mutex mu_;
  bool training_ ABSL_GUARDED_BY(mu_) = false;
  mutable std::optional<absl::Duration> end_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
