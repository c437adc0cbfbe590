// Measures the share of the time in which evicted rows keep a server busy.
#pragma once

#include <atomic>
#include <cmath>

#include "absl/time/time.h"

namespace paramo {

// Threads: Sample on one thread, and share on any.
class MissWatch {
 public:
  // `is_busy`: rows are being read, or pushes are paced so that rows can leave
  // memory. That is taken to hold for the time since the last sample.
  void Sample(bool is_busy, absl::Duration elapsed) {
    const double kept = std::exp(-absl::FDivDuration(elapsed, kMemory));
    share_.store(share() * kept + (is_busy ? 1 - kept : 0),
                 std::memory_order_relaxed);
  }

  // From 0 to 1, over about the last five seconds.
  double share() const { return share_.load(std::memory_order_relaxed); }

 private:
  static constexpr absl::Duration kMemory = absl::Seconds(5);

  std::atomic<double> share_{0};  // relaxed: it orders nothing
};

}  // namespace paramo
