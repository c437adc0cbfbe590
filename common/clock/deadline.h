// A point in steady time at which a wait or a series of attempts ends.
#pragma once

#include <algorithm>

#include "absl/time/clock.h"
#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"

namespace paramo {

// Setting the machine's date does not move a deadline. It borrows its clock.
// Sleeps and waits take real time, even if the clock is a FakeClock.
// Threads: any for the const methods.
class Deadline {
 public:
  // The deadline is `timeout` from now. `timeout` may be infinite or negative.
  Deadline(const Clock& clock, absl::Duration timeout)
      : clock_(&clock), at_(clock.Now() + timeout) {}
  Deadline(const Clock&& temporary, absl::Duration timeout) = delete;

  // Never negative.
  absl::Duration left() const {
    return std::max(at_ - clock_->Now(), absl::ZeroDuration());
  }
  bool passed() const { return clock_->Now() >= at_; }

  // Returns this deadline, or the one `limit` from now if that is earlier.
  Deadline Within(absl::Duration limit) const {
    Deadline earlier(*clock_, limit);
    earlier.at_ = std::min(earlier.at_, at_);
    return earlier;
  }

  // Sleeps before another attempt. Returns false at once if no time would be
  // left for that attempt.
  bool SleepBeforeRetry(absl::Duration pause) const {
    if (left() <= pause) return false;
    absl::SleepFor(pause);
    return true;
  }

  // Waits for a notification or the deadline. Returns false, without waiting,
  // if the deadline had already passed:
  //   while (!stopping_ && deadline.Wait(wake_, mu_)) continue;
  bool Wait(CondVar& wake, Mutex& mu) const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu) {
    const absl::Duration time = left();
    if (time == absl::ZeroDuration()) return false;
    wake.WaitFor(mu, time);
    return true;
  }

 private:
  const Clock* clock_;
  absl::Duration at_;
};

}  // namespace paramo
