// Limits a caller's calls in flight once they form a long queue. The smallest
// lookups cost little more to answer than to refuse, so they can pile up in the
// sockets, and the caller must keep the excess to itself.
//
// Source: Little 1961, "A Proof for the Queuing Formula".
#pragma once

#include <cstddef>
#include <set>

#include "absl/time/time.h"

namespace paramo::serving {

// For one class of calls. The caller passes the time and holds the lock.
class FlightLimit {
 public:
  struct Flight {
    absl::Duration started_at;
    absl::Duration timeout;
    size_t position = 0;  // the calls in flight at its start, with itself
  };

  // An error or a cancellation says nothing about the queue.
  enum class Outcome { kAnswered, kTimedOut, kOther };

  // Returns whether a new call may be sent.
  bool Admit(absl::Duration timeout, absl::Duration now);
  // Each flight must end exactly once.
  Flight Begin(absl::Duration timeout, absl::Duration now);
  void End(const Flight& flight, Outcome outcome, absl::Duration now);

 private:
  absl::Duration TargetLatency(absl::Duration timeout) const;
  bool IsResponsive(absl::Duration timeout, absl::Duration now) const;
  bool HasLongQueue(absl::Duration timeout, absl::Duration now) const;
  bool FillsTime(absl::Duration time) const;

  std::multiset<absl::Duration> starts_;  // of the calls in flight
  // Moving averages, whose ratio is the rate of replies.
  double position_ = 0;
  absl::Duration latency_;
  absl::Duration unloaded_latency_ = absl::InfiniteDuration();
  absl::Duration answered_at_ = -absl::InfiniteDuration();
  absl::Duration limited_until_ = -absl::InfiniteDuration();
};

}  // namespace paramo::serving
