#include "common/serving/flight_limit.h"

#include <algorithm>
#include <iterator>

namespace paramo::serving {
namespace {

// This many calls may always be in flight.
constexpr size_t kFlightsFree = 4;
// This many must be overdue at once to start the limit.
constexpr size_t kFlightsOverdueMin = 16;
// The limit lasts this long after a call was held back or was late.
constexpr absl::Duration kFlightLimitDuration = absl::Seconds(1);
// Processes that are silent for this long, and a timeout, count as hung.
constexpr absl::Duration kFlightSilenceMax = absl::Seconds(3);
constexpr double kFlightsAveraged = 32;
// Lets a caller with a small share catch up with the others.
constexpr double kSpareFlights = 2;

}  // namespace

bool FlightLimit::Admit(absl::Duration timeout, absl::Duration now) {
  if (starts_.size() < kFlightsFree || !IsResponsive(timeout, now)) return true;
  const bool is_full = now < limited_until_ ? FillsTime(TargetLatency(timeout))
                                            : HasLongQueue(timeout, now);
  if (is_full) limited_until_ = now + kFlightLimitDuration;
  return !is_full;
}

FlightLimit::Flight FlightLimit::Begin(absl::Duration timeout,
                                       absl::Duration now) {
  starts_.insert(now);
  return {now, timeout, starts_.size()};
}

void FlightLimit::End(const Flight& flight, Outcome outcome,
                      absl::Duration now) {
  const absl::Duration took = now - flight.started_at;
  // A caller whose threads all wait offers no call that could start the limit.
  if (outcome != Outcome::kOther && took > flight.timeout / 2 &&
      (flight.started_at < limited_until_ ||
       HasLongQueue(flight.timeout, now))) {
    limited_until_ = now + kFlightLimitDuration;
  }
  starts_.erase(starts_.find(flight.started_at));
  if (outcome == Outcome::kOther) return;
  if (outcome == Outcome::kAnswered) {
    answered_at_ = now;
    if (took < unloaded_latency_) {
      unloaded_latency_ = took;
    } else if (flight.position <= kFlightsFree && now >= limited_until_) {
      unloaded_latency_ += (took - unloaded_latency_) / kFlightsAveraged;
    }
  }
  if (!IsResponsive(flight.timeout, now)) return;
  const auto position = static_cast<double>(flight.position);
  position_ += (position - position_) / kFlightsAveraged;
  latency_ += (took - latency_) / kFlightsAveraged;
}

// The queue keeps the processes busy, but stays well below the quarter of the
// timeout after which each call would also go to a second process.
absl::Duration FlightLimit::TargetLatency(absl::Duration timeout) const {
  return std::min(unloaded_latency_ + timeout / 8, timeout / 2);
}

bool FlightLimit::IsResponsive(absl::Duration timeout,
                               absl::Duration now) const {
  return now < answered_at_ + timeout + kFlightSilenceMax;
}

// It does not wait for late replies: a flooded process may send none.
bool FlightLimit::HasLongQueue(absl::Duration timeout,
                               absl::Duration now) const {
  if (starts_.size() < kFlightsOverdueMin || !FillsTime(timeout / 2)) {
    return false;
  }
  const absl::Duration waited =
      now - *std::next(starts_.begin(), kFlightsOverdueMin - 1);
  return waited > unloaded_latency_ + std::max(timeout / 16, unloaded_latency_);
}

// Returns whether the calls in flight need `time` at the recent rate.
bool FlightLimit::FillsTime(absl::Duration time) const {
  return static_cast<double>(starts_.size()) >=
         position_ * absl::FDivDuration(time, latency_) + kSpareFlights;
}

}  // namespace paramo::serving
