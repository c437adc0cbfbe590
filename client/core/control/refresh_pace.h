// Decides when a client replaces a watch that brings no newer cluster state.
#pragma once

#include <algorithm>

#include "absl/time/time.h"

namespace paramo::client {

// A new watch may need a connection and a whole state. With a fixed period, a
// slow link or a busy server would lose every watch before its first response,
// so the period doubles until a state arrives. Threads: one.
class RefreshPace {
 public:
  void NoteState(absl::Duration now) {
    since_ = now;
    period_ = kPeriodFirst;
  }

  // Returns whether to replace a watch now. `slack` is from FailureSlack. Only
  // a part of the slack counts, because a silent watch also delays a failover.
  bool TakeDue(absl::Duration now, absl::Duration slack) {
    if (now < since_ + period_) return false;
    const absl::Duration period_max = kPeriodMax + slack / 4;
    const bool is_new_trouble = now - since_ > 2 * period_max;
    period_ = is_new_trouble ? kPeriodFirst : std::min(2 * period_, period_max);
    since_ = now;
    return true;
  }

 private:
  static constexpr absl::Duration kPeriodFirst = absl::Milliseconds(250);
  static constexpr absl::Duration kPeriodMax = absl::Seconds(2);

  absl::Duration since_ = -absl::InfiniteDuration();
  absl::Duration period_ = kPeriodFirst;
};

}  // namespace paramo::client
