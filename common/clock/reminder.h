// Paces the log lines of a long wait.
#pragma once

#include <algorithm>

#include "absl/time/time.h"
#include "common/clock/clock.h"

namespace paramo {

// The first line is due after 5 s. The interval then doubles up to a minute.
// Threads: one.
class Reminder {
 public:
  // The wait starts now. `clock` outlives this object.
  explicit Reminder(const Clock& clock) : clock_(&clock), start_(clock.Now()) {}
  explicit Reminder(const Clock&& temporary) = delete;

  absl::Duration waited() const { return clock_->Now() - start_; }

  // Returns whether a line is due, and if so schedules the next one.
  bool TakeDue() {
    const absl::Duration now = waited();
    if (now < due_) return false;
    interval_ = std::min(2 * interval_, absl::Minutes(1));
    due_ = now + interval_;
    return true;
  }

 private:
  const Clock* clock_;
  absl::Duration start_;
  absl::Duration interval_ = absl::Seconds(5);
  absl::Duration due_ = interval_;
};

}  // namespace paramo
