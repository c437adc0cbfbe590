#include "server/serving/admission/work_queue.h"

#include <algorithm>
#include <utility>

#include "common/base/status.h"
#include "common/serving/overload.h"

namespace paramo::serving {
namespace {

// A waiting request polls less and less often, because hundreds may wait.
constexpr absl::Duration kQueuePollMin = absl::Milliseconds(100);
constexpr absl::Duration kQueuePollMax = absl::Milliseconds(900);
constexpr size_t kKindsMax = 4096;

// A queue is short if it is below either bound. With 16 places, random arrivals
// at 90% of the capacity lose under 1% of their requests.
constexpr size_t kShortQueueLength = 16;
constexpr absl::Duration kShortQueueWait = absl::Milliseconds(50);

}  // namespace

absl::Status TooManyRequests(const std::string& work) {
  return OverloadedError(
      "more " + work +
      " arrive than the serving process can answer in time or keep waiting; "
      "send fewer at once, or add copies, processors, memory or bandwidth");
}

WorkQueue::WorkQueue(Options options, const Clock& clock)
    : options_(std::move(options)),
      clock_(clock),
      refusal_(TooManyRequests(options_.work)),
      overload_(/*flood_refusals=*/options_.waiting_max) {}

void WorkQueue::NoteShortage() {
  const MutexLock lock(mu_);
  shortage_at_ = clock_.Now();
}

absl::Status WorkQueue::CheckLoad() const {
  const MutexLock lock(mu_);
  const absl::Duration last = std::max(refused_at_, shortage_at_);
  return clock_.Now() < last + kRefusalMemory ? refusal_ : absl::OkStatus();
}

absl::Status WorkQueue::Refuse(const Demand& demand) {
  refused_at_ = clock_.Now();
  overload_.NoteSign(refused_at_, demand.is_time_assumed);
  return refusal_;
}

// A caller that states no deadline reveals it by leaving. The other such
// callers probably have the same deadline, and would each leave just after
// their request has started. Those in the short queue keep their places.
void WorkQueue::NoteLeaving(const Turn& turn) {
  const absl::Duration now = clock_.Now();
  overload_.NoteSign(now, turn.demand_.is_time_assumed);
  if (!turn.demand_.is_time_assumed) return;
  for (Turn* other : waiting_) {
    if (!other->is_beyond_short_queue_) continue;
    absl::Duration& time_left = other->demand_.time_left;
    time_left = std::min(time_left, now - turn.joined_at_);
  }
}

bool WorkQueue::HasFreeTurn() const { return running_.size() < running_max(); }

absl::Status WorkQueue::CheckWait(const Demand& demand) {
  const size_t waiting_max =
      options_.waiting_max * (demand.origin == Origin::kPeer ? 2 : 1);
  if (waiting_.size() >= waiting_max ||
      !StartsWithin(LongestWait(demand, kAdmitShare), demand.origin)) {
    return Refuse(demand);
  }
  if (overload_.is_on() && IsBeyondShortQueue(demand)) {
    refused_at_ = clock_.Now();
    overload_.NoteShortRefusal(refused_at_);
    return refusal_;
  }
  return absl::OkStatus();
}

bool WorkQueue::IsBeyondShortQueue(const Demand& demand) const {
  return demand.is_time_assumed && waiting_.size() >= kShortQueueLength &&
         !StartsWithin(kShortQueueWait, demand.origin);
}

// Compares the time that the turns have free during `wait` with the time that
// the earlier requests need. However long a request is, it blocks only one
// turn.
bool WorkQueue::StartsWithin(absl::Duration wait, Origin origin) const {
  const absl::Duration now = clock_.Now();
  absl::Duration free;
  for (const Turn* turn : running_) {
    const absl::Duration left = turn->started_at_ + turn->run_time_ - now;
    free += wait - std::clamp(left, absl::ZeroDuration(), wait);
  }
  const auto place = FindPlace(origin);
  for (auto earlier = waiting_.begin(); earlier != place; ++earlier) {
    free -= std::min((*earlier)->run_time_, wait);
  }
  return free > absl::ZeroDuration();
}

// A request that needs most of its time itself may still wait briefly, because
// the others are then not what makes it late.
absl::Duration WorkQueue::LongestWait(const Demand& demand,
                                      double client_share) const {
  const double share = demand.origin == Origin::kPeer ? 1 : client_share;
  return std::max({share * demand.time_left - Estimate(demand.size),
                   demand.time_left / 16, kWaitMin});
}

std::list<WorkQueue::Turn*>::const_iterator WorkQueue::FindPlace(
    Origin origin) const {
  if (origin == Origin::kClient || !options_.peers_first) return waiting_.end();
  return std::ranges::find_if(waiting_, [](const Turn* turn) {
    return turn->demand_.origin == Origin::kClient;
  });
}

// An unknown kind counts as no work.
absl::Duration WorkQueue::Estimate(Size size) const {
  const auto found = paces_.find(size.kind);
  if (found == paces_.end()) return absl::ZeroDuration();
  return absl::Seconds(found->second.average * size.units);
}

// One slow run, such as the first or one with a stall, changes little. One fast
// run corrects an average that is far too high.
void WorkQueue::Learn(Size size, absl::Duration took) {
  if (paces_.size() >= kKindsMax) paces_.clear();
  Pace& pace = paces_[size.kind];
  const double sample = absl::ToDoubleSeconds(took) / size.units;
  pace.average += (std::min(sample, 4 * pace.last) - pace.average) / 4;
  pace.average = std::min(pace.average, 4 * sample);
  pace.last = sample;
}

absl::Status WorkQueue::CheckRoom(const Demand& demand) {
  const MutexLock lock(mu_);
  return HasFreeTurn() ? absl::OkStatus() : CheckWait(demand);
}

absl::Status WorkQueue::Turn::Join(const Demand& demand) {
  const MutexLock lock(queue_.mu_);
  demand_ = demand;
  run_time_ = queue_.Estimate(demand.size);
  joined_at_ = started_at_ = queue_.clock_.Now();
  if (queue_.HasFreeTurn()) {
    queue_.overload_.NoteProgress(joined_at_);
    place_ = queue_.running_.insert(queue_.running_.end(), this);
    state_ = State::kRunning;
    return absl::OkStatus();
  }
  PARAMO_RETURN_IF_ERROR(queue_.CheckWait(demand));
  is_beyond_short_queue_ = queue_.IsBeyondShortQueue(demand);
  place_ = queue_.waiting_.insert(queue_.FindPlace(demand.origin), this);
  state_ = State::kWaiting;
  return absl::OkStatus();
}

bool WorkQueue::Turn::IsCalled() const {
  const MutexLock lock(queue_.mu_);
  return state_ != State::kWaiting;
}

absl::Status WorkQueue::Turn::Await(const std::function<bool()>& cancelled) {
  absl::Duration period = kQueuePollMin;
  while (!cancelled()) {
    const MutexLock lock(queue_.mu_);
    if (state_ == State::kRunning) return absl::OkStatus();
    started_at_ = queue_.clock_.Now();
    const absl::Duration slack =
        joined_at_ + queue_.LongestWait(demand_, kExpiryShare) - started_at_;
    if (slack <= absl::ZeroDuration()) return queue_.Refuse(demand_);
    if (state_ == State::kCalled) {
      state_ = State::kRunning;
      return absl::OkStatus();
    }
    called_.WaitFor(queue_.mu_, std::min(slack, period));
    period = std::min(3 * period, kQueuePollMax);
  }
  const MutexLock lock(queue_.mu_);
  if (state_ != State::kRunning) queue_.NoteLeaving(*this);
  return absl::CancelledError("the caller has gone");
}

void WorkQueue::Turn::End() {
  const MutexLock lock(queue_.mu_);
  const State state = std::exchange(state_, State::kOutside);
  if (state == State::kOutside) return;
  if (state == State::kWaiting) {
    queue_.waiting_.erase(place_);
    return;
  }
  const absl::Duration now = queue_.clock_.Now();
  if (state == State::kRunning) queue_.Learn(demand_.size, now - started_at_);
  queue_.overload_.NoteProgress(now);
  queue_.running_.erase(place_);
  if (queue_.waiting_.empty()) return;
  Turn& next = *queue_.waiting_.front();
  queue_.running_.splice(queue_.running_.end(), queue_.waiting_, next.place_);
  next.state_ = State::kCalled;
  next.started_at_ = now;
  next.called_.NotifyOne();
}

}  // namespace paramo::serving
