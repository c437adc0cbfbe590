// Decides when the overload of a WorkQueue ends.
#pragma once

#include <algorithm>
#include <cstddef>

#include "absl/time/time.h"

namespace paramo::serving {

// An overload shortens the queue, and the short queue refuses patient callers
// that the whole queue would have served. Those refusals therefore do not prove
// that the overload still exists. Only ending the overload can show that.
//
// A sign of overload is a request that even the whole queue could not take, or
// a caller that left while it waited. A flood is a high rate of refusals by the
// short queue.
//
// 1. An overload ends one second after its last sign.
// 2. A flood prolongs an overload, but only up to ten seconds after the last
//    sign from a request without a deadline.
// Threads: one at a time.
class OverloadTimer {
 public:
  // `flood_refusals` refusals by the short queue within a second are a flood.
  explicit OverloadTimer(size_t flood_refusals)
      : flood_refusals_(flood_refusals) {}

  // The whole queue had no room for a request, or a waiting caller has left.
  // `is_time_assumed` means that the request stated no deadline.
  void NoteSign(absl::Duration now, bool is_time_assumed) {
    is_on_ = true;
    refusals_ = 0;
    ends_at_ = now + kHold;
    if (is_time_assumed) flood_ends_at_ = now + kFloodHold;
  }

  // Only the short queue had no room for a request.
  void NoteShortRefusal(absl::Duration now) {
    if (++refusals_ < flood_refusals_) return;
    refusals_ = 0;
    ends_at_ = std::max(ends_at_, std::min(now + kHold, flood_ends_at_));
  }

  // A request has finished or has found a free turn. An overload ends only at
  // such a moment, because a stalled queue has not recovered.
  void NoteProgress(absl::Duration now) {
    if (now >= ends_at_) is_on_ = false;
  }

  bool is_on() const { return is_on_; }

 private:
  // As long as a refused caller is advised to wait.
  static constexpr absl::Duration kHold = absl::Seconds(1);
  static constexpr absl::Duration kFloodHold = absl::Seconds(10);

  const size_t flood_refusals_;
  bool is_on_ = false;
  size_t refusals_ = 0;
  absl::Duration ends_at_;
  absl::Duration flood_ends_at_ = -absl::InfiniteDuration();
};

}  // namespace paramo::serving
