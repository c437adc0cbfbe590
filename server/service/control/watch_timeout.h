// Decides when a server gives up its watch of the cluster state.
#pragma once

#include <algorithm>
#include <cstdint>

#include "absl/time/time.h"

namespace paramo {

// A watch that was damaged on the way may wait for ever for the rest of a
// message. A new watch costs a whole state, so a slow watch must not be ended
// again and again: the timeout doubles until a state arrives. Threads: one.
class WatchTimeout {
 public:
  // Call this after each heartbeat. Returns whether to end the watch.
  // `applied` is the version in force, `awaits_state` says that the watch is
  // idle although a newer state exists, and `slack` is from FailureSlack.
  bool Observe(absl::Duration now, uint64_t applied, bool awaits_state,
               absl::Duration slack) {
    if (!awaits_state || applied != applied_) *this = {};
    applied_ = applied;
    if (!awaits_state) return false;
    waits_since_ = std::min(waits_since_, now);
    if (now - waits_since_ < timeout_ + slack) return false;
    waits_since_ = now;
    timeout_ = std::min(2 * timeout_, kTimeoutMax);
    return true;
  }

 private:
  static constexpr absl::Duration kTimeoutMax = absl::Seconds(32);

  uint64_t applied_ = 0;
  absl::Duration waits_since_ = absl::InfiniteDuration();
  absl::Duration timeout_ = absl::Milliseconds(500);
};

}  // namespace paramo
