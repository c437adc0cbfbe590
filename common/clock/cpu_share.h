// Limits the processor time of one kind of background work.
#pragma once

#include <algorithm>

#include "absl/time/time.h"
#include "common/base/mutex.h"

namespace paramo {

// All users together get a quarter of the CPUs. Each pays for its own work in
// turn, so one that waits for its store takes nothing from the others.
// Threads: any.
class CpuShare {
 public:
  explicit CpuShare(int cpus) : time_per_cpu_time_(4.0 / cpus) {}

  // Returns how long a thread pauses that has worked for `used` until `now`.
  absl::Duration Charge(absl::Duration used, absl::Duration now) {
    MutexLock lock(mu_);
    paid_until_ = std::max(paid_until_, now - used) + used * time_per_cpu_time_;
    return std::max(paid_until_ - now, absl::ZeroDuration());
  }

 private:
  const double time_per_cpu_time_;
  Mutex mu_;
  absl::Duration paid_until_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
};

}  // namespace paramo
