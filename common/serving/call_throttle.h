// Limits the calls that a caller sends to overloaded serving processes, which
// pay for receiving even the requests that they refuse.
//
// Source: Beyer et al. 2016, "Site Reliability Engineering", chapter 21:
// client-side throttling.
#pragma once

#include "absl/status/status.h"
#include "absl/time/time.h"

namespace paramo::serving {

// For one class of calls. The caller passes the time and holds the lock.
class CallThrottle {
 public:
  struct Verdict {
    double share = 1;           // the probability of sending the call
    absl::Status refusal = {};  // its error otherwise
  };

  // Counts a new call. The share is 1 unless a call was refused for overload
  // within the last second.
  Verdict Offer(absl::Duration now);
  // Takes the result of a call that was sent.
  void Report(const absl::Status& status, absl::Duration now);

 private:
  void Decay(absl::Duration now);

  double offered_ = 0;
  double accepted_ = 0;
  absl::Duration decayed_at_;
  absl::Duration refused_at_ = -absl::InfiniteDuration();
  absl::Status refusal_;
};

}  // namespace paramo::serving
