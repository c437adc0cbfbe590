// The share of about the last five seconds in which something was the case.
#pragma once

#include <atomic>
#include <cmath>

#include "absl/time/time.h"

namespace paramo {

// Threads: Add on one thread, and value on any.
class RecentShare {
 public:
  // `share` is that of the time since the last call.
  void Add(double share, absl::Duration elapsed) {
    const double kept = std::exp(-absl::FDivDuration(elapsed, kMemory));
    value_.store((value() * kept) + (share * (1 - kept)),
                 std::memory_order_relaxed);
  }
  [[nodiscard]] double value() const {
    return value_.load(std::memory_order_relaxed);
  }

 private:
  static constexpr absl::Duration kMemory = absl::Seconds(5);

  std::atomic<double> value_{0};  // relaxed: it orders nothing
};

}  // namespace paramo
