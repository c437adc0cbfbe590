// The delays of --slow-factor.
#pragma once

#include <algorithm>
#include <optional>

#include "absl/time/time.h"

namespace paramo {

// Threads: one.
class Slowdown {
 public:
  explicit Slowdown(double factor) : factor_(factor) {}

  // Returns how long to sleep after a computation that took `elapsed`. It
  // counts as at most four times the longest recent one, so that a suspension
  // of the process is not multiplied.
  absl::Duration DelayAfter(absl::Duration elapsed) {
    if (longest_) elapsed = std::min(elapsed, 4 * *longest_);
    if (elapsed > absl::ZeroDuration()) {
      longest_ = std::max(elapsed, longest_.value_or(elapsed) * 7 / 8);
    }
    return (factor_ - 1) * elapsed;
  }

 private:
  const double factor_;
  std::optional<absl::Duration> longest_;
};

}  // namespace paramo
