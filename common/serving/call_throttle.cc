#include "common/serving/call_throttle.h"

#include <algorithm>
#include <cmath>

#include "common/serving/overload.h"

namespace paramo::serving {
namespace {

// The counts shrink by a factor of e in this time.
constexpr absl::Duration kThrottleDecayTime = absl::Milliseconds(500);
constexpr absl::Duration kThrottleDuration = absl::Seconds(1);
// The excess keeps the processes busy and discovers new capacity.
constexpr double kSentPerAccepted = 1.25;
// An isolated refusal throttles nothing, and some calls are always sent.
constexpr double kSpareCalls = 2;

}  // namespace

CallThrottle::Verdict CallThrottle::Offer(absl::Duration now) {
  Decay(now);
  ++offered_;
  if (now >= refused_at_ + kThrottleDuration) return {};
  const double allowed = kSentPerAccepted * accepted_ + kSpareCalls;
  return {std::min(1.0, allowed / offered_), refusal_};
}

void CallThrottle::Report(const absl::Status& status, absl::Duration now) {
  Decay(now);
  if (IsOverloaded(status)) {
    refused_at_ = now;
    refusal_ = status;
  } else if (!absl::IsDeadlineExceeded(status)) {
    ++accepted_;
  }
}

void CallThrottle::Decay(absl::Duration now) {
  const double factor =
      std::exp(absl::FDivDuration(decayed_at_ - now, kThrottleDecayTime));
  offered_ *= factor;
  accepted_ *= factor;
  decayed_at_ = now;
}

}  // namespace paramo::serving
