// Measures the share of the time in which evicted rows keep a server busy.
#pragma once

#include <cstdint>
#include <utility>

#include "absl/time/time.h"
#include "server/service/storage/recent_share.h"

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
    share_.Add(is_busy && since_miss_ < absl::Seconds(1) ? 1 : 0, elapsed);
  }

  // From 0 to 1, over about the last five seconds.
  double share() const { return share_.value(); }

 private:
  uint64_t rows_fetched_ = 0;
  absl::Duration since_miss_ = absl::InfiniteDuration();
  RecentShare share_;
};

}  // namespace paramo
