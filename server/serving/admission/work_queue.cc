#include "server/serving/admission/work_queue.h"

#include <algorithm>
#include <utility>

#include "common/serving/overload.h"

namespace paramo::serving {
namespace {

// A waiting request polls less and less often, because hundreds may wait.
constexpr absl::Duration kQueuePollMin = absl::Milliseconds(100);
constexpr absl::Duration kQueuePollMax = absl::Milliseconds(900);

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
      refusal_(TooManyRequests(options_.work)) {}

void WorkQueue::NoteShortage() {
  const MutexLock lock(mu_);
  shortage_at_ = clock_.Now();
}

absl::Status WorkQueue::CheckLoad() const {
  const MutexLock lock(mu_);
  const absl::Duration last = std::max(refused_at_, shortage_at_);
  return clock_.Now() < last + kRefusalMemory ? refusal_ : absl::OkStatus();
}

absl::Status WorkQueue::Refuse() {
  refused_at_ = clock_.Now();
  return refusal_;
}

bool WorkQueue::HasFreeTurn() const {
  return waiting_.empty() && running_ < running_max();
}

bool WorkQueue::MayWait(absl::Duration time_left, Origin origin) const {
  // The rest of the time covers errors of the estimate, and the reply.
  double share = origin == Origin::kPeer ? 0.75 : 0.5;
  if (origin == Origin::kClient && waiting_.size() >= 8 * running_max() &&
      clock_.Now() < refused_at_ + kSheddingTime) {
    share /= 8;
  }
  const auto position = static_cast<double>(waiting_.size() + 1);
  const absl::Duration expected =
      run_time_ * (1 + position / static_cast<double>(running_max()));
  const size_t waiting_max =
      options_.waiting_max * (origin == Origin::kPeer ? 2 : 1);
  return expected <= share * time_left && waiting_.size() < waiting_max;
}

absl::Status WorkQueue::CheckRoom(absl::Duration time_left, Origin origin) {
  const MutexLock lock(mu_);
  if (HasFreeTurn() || MayWait(time_left, origin)) return absl::OkStatus();
  return Refuse();
}

absl::Status WorkQueue::Turn::Join(absl::Duration time_left, Origin origin) {
  const MutexLock lock(queue_.mu_);
  started_at_ = queue_.clock_.Now();
  deadline_ = started_at_ + (origin == Origin::kPeer ? 0.9 : 0.75) * time_left;
  if (queue_.HasFreeTurn()) {
    ++queue_.running_;
    state_ = State::kRunning;
    return absl::OkStatus();
  }
  if (!queue_.MayWait(time_left, origin)) return queue_.Refuse();
  place_ = queue_.waiting_.insert(queue_.waiting_.end(), this);
  state_ = State::kWaiting;
  return absl::OkStatus();
}

absl::Status WorkQueue::Turn::Await(const std::function<bool()>& cancelled) {
  absl::Duration period = kQueuePollMin;
  while (!cancelled()) {
    const MutexLock lock(queue_.mu_);
    if (state_ == State::kRunning) return absl::OkStatus();
    started_at_ = queue_.clock_.Now();
    const absl::Duration slack = deadline_ - started_at_ - queue_.run_time_;
    if (slack <= absl::ZeroDuration()) return queue_.Refuse();
    if (state_ == State::kCalled) {
      state_ = State::kRunning;
      return absl::OkStatus();
    }
    called_.WaitFor(queue_.mu_, std::min(slack, period));
    period = std::min(3 * period, kQueuePollMax);
  }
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
  if (state == State::kRunning) {
    absl::Duration& average = queue_.run_time_;
    const absl::Duration took = queue_.clock_.Now() - started_at_;
    average += (took - average) / (average == absl::ZeroDuration() ? 1 : 8);
  }
  --queue_.running_;
  while (!queue_.waiting_.empty() && queue_.running_ < queue_.running_max()) {
    Turn& next = *queue_.waiting_.front();
    queue_.waiting_.pop_front();
    ++queue_.running_;
    next.state_ = State::kCalled;
    next.called_.NotifyOne();
  }
}

}  // namespace paramo::serving
