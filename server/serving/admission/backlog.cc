#include "server/serving/admission/backlog.h"

#include <algorithm>
#include <utility>

namespace paramo::serving {
namespace {

constexpr size_t kBacklogBytesMax = size_t{32} << 20;
constexpr size_t kCallBytes = 1024;  // the state of a call, without its request
// So few are always accepted, because one stall can distort the estimate.
constexpr size_t kBacklogMin = 16;
// A client at its limit of calls queues the others, where none can be refused.
// The backlog must therefore not stay near that limit.
constexpr size_t kStandingBacklogMax = rpc::kCallsPerConnectionMax / 2;
// The state of this many open calls stays in the cache of one processor.
constexpr size_t kOpenCallsPerLoop = 32;

// Longer slices would save system calls, but their replies would wait longer
// and leave the cache.
constexpr absl::Duration kSlice = absl::Microseconds(250);
constexpr double kBusyNsMax = 5e8;

double ToNanoseconds(absl::Duration time) {
  return static_cast<double>(absl::ToInt64Nanoseconds(time));
}

}  // namespace

Backlog::Backlog(size_t loops, const Clock& clock)
    : open_calls_wanted_(loops * kOpenCallsPerLoop),
      clock_(clock),
      refusal_(TooManyRequests("lookups")) {}

absl::Status Backlog::CheckRoom(const rpc::Preview& call, Origin origin) {
  const MutexLock lock(mu_);
  if (IsShedding(call.now)) {
    pause_ns_ = std::max(pause_ns_, ToNanoseconds(call.now - arrived_at_));
  }
  arrived_at_ = std::max(arrived_at_, call.now);
  if (HasRoom(call, origin)) return absl::OkStatus();
  refused_at_ = call.now;
  return refusal_;
}

bool Backlog::HasRoom(const rpc::Preview& call, Origin origin) const {
  const double timeout_ns = ToNanoseconds(call.timeout);
  // The delay is that of an earlier reply, and a new one would wait longer.
  if (ToNanoseconds(call.reply_delay) > std::max(timeout_ns / 8, 0.0) ||
      bytes_ + buffered_ * kCallBytes >= kBacklogBytesMax) {
    return false;
  }
  const bool is_peer = origin == Origin::kPeer;
  const size_t ahead = is_peer ? of_peers_.size() : size() + buffered_;
  if (ahead < kBacklogMin) return true;
  if (ahead >= kStandingBacklogMax &&
      ToNanoseconds(call.now - busy_since_) > timeout_ns / 4) {
    return false;
  }
  const auto jobs = static_cast<double>(ahead);
  const double pace_ns = busy_ns_ / busy_jobs_;
  const double wait_ns = jobs * std::max(interval_ns_, pace_ns);
  if (is_peer || !IsShedding(call.now)) return wait_ns <= timeout_ns / 2;
  return wait_ns <= timeout_ns / 32 ||
         jobs * pace_ns < std::min(pause_ns_, timeout_ns / 4);
}

void Backlog::Push(absl::Duration timeout, Origin origin, size_t bytes,
                   Job job) {
  const absl::Duration now = clock_.Now();
  Entry entry = {now + (timeout - timeout / 4), bytes + kCallBytes,
                 std::move(job)};
  const MutexLock lock(mu_);
  if (std::exchange(is_idle_, false)) busy_since_ = moved_at_ = now;
  bytes_ += entry.bytes;
  (origin == Origin::kPeer ? of_peers_ : of_clients_)
      .push_back(std::move(entry));
}

rpc::Slice Backlog::RunSlice() {
  const absl::Duration start = clock_.Now();
  size_t jobs_run = 0;
  for (absl::Duration now = start;; now = clock_.Now(), ++jobs_run) {
    Entry entry;
    bool is_refused = false;
    {
      const MutexLock lock(mu_);
      if (size() == 0 || now - start >= kSlice) {
        return EndSlice(start, jobs_run);
      }
      entry = Pop(now);
      is_refused = now > entry.expires_at && size() >= kBacklogMin;
      if (is_refused) refused_at_ = now;
    }
    entry.job(is_refused ? refusal_ : absl::OkStatus());
  }
}

rpc::Slice Backlog::EndSlice(absl::Duration start, size_t jobs_run) {
  // A loop may always replace the jobs that it has run. Otherwise the calls of
  // other connections could keep its buffered calls out forever.
  const size_t room = open_calls_wanted_ - std::min(size(), open_calls_wanted_);
  const size_t wanted = std::max(room, jobs_run);
  if (size() != 0) return {ContinueAt(start), true, wanted};
  if (buffered_ == 0) is_idle_ = true;  // Their connection may have closed.
  const bool pauses = start < refused_at_ + kSlice;
  return {pauses ? rpc::Next::kPause : rpc::Next::kWait, false, wanted};
}

rpc::Next Backlog::ContinueWorking() const {
  const MutexLock lock(mu_);
  return ContinueAt(clock_.Now());
}

rpc::Next Backlog::ContinueAt(absl::Duration now) const {
  return IsShedding(now) ? rpc::Next::kContinueUnread : rpc::Next::kContinue;
}

Backlog::Entry Backlog::Pop(absl::Duration now) {
  std::deque<Entry>& queue = of_peers_.empty() ? of_clients_ : of_peers_;
  Entry entry = std::move(queue.front());
  queue.pop_front();
  is_idle_ = size() + buffered_ == 0;
  bytes_ -= entry.bytes;
  // Another loop may have read the clock later, and taken the lock earlier.
  now = std::max(now, moved_at_);
  const double interval_ns = ToNanoseconds(now - moved_at_);
  interval_ns_ += (interval_ns - interval_ns_) / 128;
  if (busy_ns_ > kBusyNsMax) {
    busy_ns_ /= 2;
    busy_jobs_ /= 2;
  }
  busy_ns_ += interval_ns;
  ++busy_jobs_;
  pause_ns_ = std::max(pause_ns_ - busy_ns_ / busy_jobs_, 0.0);
  moved_at_ = now;
  return entry;
}

bool Backlog::IsShedding(absl::Duration now) const {
  return now < refused_at_ + kSheddingTime;
}

void Backlog::NoteRefusal() {
  const MutexLock lock(mu_);
  refused_at_ = clock_.Now();
}

absl::Status Backlog::CheckLoad() const {
  const MutexLock lock(mu_);
  return clock_.Now() < refused_at_ + kRefusalMemory ? refusal_
                                                     : absl::OkStatus();
}

}  // namespace paramo::serving
