// Measures the share of the time in which evicted rows keep a server busy.
#pragma once

#include <atomic>
#include <cmath>
#include <cstdint>
#include <utility>

#include "absl/time/time.h"

namespace paramo {

// Threads: Sample on one thread, and share on any.
class MissWatch {
 public:
  // `is_busy`: the store is being searched, or pushes are paced so that rows
  // can leave memory. That is taken to hold for the time since the last sample.
  // New keys cause both, so it counts only while `rows_fetched` grows.
  void Sample(bool is_busy, uint64_t rows_fetched, absl::Duration elapsed) {
    const bool has_misses =
        std::exchange(rows_fetched_, rows_fetched) != rows_fetched;
    since_miss_ = has_misses ? absl::ZeroDuration() : since_miss_ + elapsed;
    is_busy = is_busy && since_miss_ < absl::Seconds(1);
    const double kept = std::exp(-absl::FDivDuration(elapsed, kMemory));
    share_.store(share() * kept + (is_busy ? 1 - kept : 0),
                 std::memory_order_relaxed);
  }

  // From 0 to 1, over about the last five seconds.
  double share() const { return share_.load(std::memory_order_relaxed); }

 private:
  static constexpr absl::Duration kMemory = absl::Seconds(5);

  uint64_t rows_fetched_ = 0;
  absl::Duration since_miss_ = absl::InfiniteDuration();
  std::atomic<double> share_{0};  // relaxed: it orders nothing
};

}  // namespace paramo
