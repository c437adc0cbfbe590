#include "server/serving/admission/backlog.h"

#include <algorithm>
#include <utility>

#include "server/rpc/http2_limits.h"

namespace paramo::serving {
namespace {

constexpr size_t kBacklogBytesMax = size_t{32} << 20;
constexpr size_t kCallBytes = 1024;  // the state of a call, without its request
static_assert(kBacklogBytesMax / kCallBytes < rpc::kCallsPerConnectionMax);

// Longer slices would save system calls, but their replies would wait longer
// and leave the cache.
constexpr absl::Duration kSlice = absl::Microseconds(250);
// Under lasting overload, older measurements lose half of their weight.
constexpr absl::Duration kBusyTimeMax = absl::Seconds(4);

// Work is counted in the bytes of keys. A call itself costs about 50 keys.
double CountWork(size_t calls, size_t request_bytes) {
  return static_cast<double>(calls * 400 + request_bytes);
}

}  // namespace

Backlog::Backlog(const Clock& clock)
    : clock_(clock), refusal_(TooManyRequests("lookups")) {}

absl::Status Backlog::CheckRoom(absl::Duration timeout, Origin origin) {
  const absl::Duration wait_max = std::max(kAdmitShare * timeout, kWaitMin);
  const MutexLock lock(mu_);
  const absl::Duration now = clock_.Now();
  if (of_peers_.MemoryBytes() + of_clients_.MemoryBytes() < kBacklogBytesMax &&
      QueueOf(origin).EstimateWait(now) <= wait_max) {
    return absl::OkStatus();
  }
  refused_at_ = now;
  return refusal_;
}

void Backlog::Push(absl::Duration timeout, Origin origin, size_t bytes,
                   Job job) {
  const absl::Duration wait_max = std::max(kExpiryShare * timeout, kWaitMin);
  const MutexLock lock(mu_);
  const absl::Duration now = clock_.Now();
  QueueOf(origin).Push({now, now + wait_max, bytes, std::move(job)});
}

bool Backlog::RunSlice() {
  const absl::Duration end = clock_.Now() + kSlice;
  for (;;) {
    Entry entry;
    {
      const MutexLock lock(mu_);
      Queue& queue = of_peers_.empty() ? of_clients_ : of_peers_;
      if (queue.empty()) return false;
      const absl::Duration now = clock_.Now();
      if (now >= end) return true;
      entry = queue.Pop(now);
      if (entry.is_expired) refused_at_ = now;
    }
    entry.job(entry.is_expired ? refusal_ : absl::OkStatus());
  }
}

absl::Status Backlog::CheckLoad() const {
  const MutexLock lock(mu_);
  return clock_.Now() < refused_at_ + kRefusalMemory ? refusal_
                                                     : absl::OkStatus();
}

void Backlog::Queue::Push(Entry entry) {
  if (entries_.empty()) {
    moved_at_ = entry.arrived_at;
    busy_time_ = longest_pause_ = absl::ZeroDuration();
    work_done_ = 0;
  }
  request_bytes_ += entry.bytes;
  entries_.push_back(std::move(entry));
}

Backlog::Entry Backlog::Queue::Pop(absl::Duration now) {
  Entry entry = std::move(entries_.front());
  entries_.pop_front();
  request_bytes_ -= entry.bytes;
  if (busy_time_ > kBusyTimeMax) {
    busy_time_ /= 2;
    longest_pause_ /= 2;
    work_done_ /= 2;
  }
  const absl::Duration pause = now - std::exchange(moved_at_, now);
  busy_time_ += std::min(pause, longest_pause_);
  longest_pause_ = std::max(pause, longest_pause_);
  entry.is_expired = now - longest_pause_ > entry.expires_at;
  if (!entry.is_expired) work_done_ += CountWork(1, entry.bytes);
  return entry;
}

// The first few jobs of a burst may not be typical of the others, so the
// estimate is at most four times the wait that the oldest job has really had.
absl::Duration Backlog::Queue::EstimateWait(absl::Duration now) const {
  if (entries_.empty() || work_done_ == 0) return absl::ZeroDuration();
  const double work = CountWork(entries_.size(), request_bytes_);
  return std::min(work / work_done_ * busy_time_,
                  4 * (now - entries_.front().arrived_at));
}

size_t Backlog::Queue::MemoryBytes() const {
  return entries_.size() * kCallBytes + request_bytes_;
}

}  // namespace paramo::serving
