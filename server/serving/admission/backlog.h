// The lookups that the event loops have received but not yet parsed. The excess
// is refused here, where a refusal costs a small fraction of an answer.
#pragma once

#include <cstddef>
#include <deque>
#include <functional>

#include "absl/status/status.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "server/serving/admission/work_queue.h"

namespace paramo::serving {

// 1. A lookup is refused only for the lookups that wait before it, or if the
//    backlog's memory is full.
// 2. Nothing that happened before a queue was last empty affects a decision.
// Threads: any.
class Backlog {
 public:
  using Origin = WorkQueue::Origin;  // The requests of peers go first.
  // Answers the request, or refuses it if it has waited too long after all.
  using Job = std::function<void(const absl::Status& refusal)>;

  explicit Backlog(const Clock& clock);

  // Errors: OverloadedError
  absl::Status CheckRoom(absl::Duration timeout, Origin origin);
  void Push(absl::Duration timeout, Origin origin, size_t bytes, Job job);
  // Runs jobs for a short time, on the calling thread. Returns whether more
  // remain.
  bool RunSlice();

  // Fails for a few seconds after a refusal.
  absl::Status CheckLoad() const;

 private:
  struct Entry {
    absl::Duration arrived_at;
    absl::Duration expires_at;
    size_t bytes = 0;
    Job job;
    bool is_expired = false;  // set by Pop
  };

  // The jobs of one origin, and the pace at which they leave.
  class Queue {
   public:
    void Push(Entry entry);
    Entry Pop(absl::Duration now);
    absl::Duration EstimateWait(absl::Duration now) const;
    bool empty() const { return entries_.empty(); }
    size_t MemoryBytes() const;

   private:
    std::deque<Entry> entries_;
    size_t request_bytes_ = 0;

    // Since the queue was last empty. The time leaves out the longest pause
    // between two jobs, because a single stall says nothing about the pace. The
    // repeated pauses of a processor limit still count.
    absl::Duration moved_at_;
    absl::Duration busy_time_;
    absl::Duration longest_pause_;
    double work_done_ = 0;
  };

  Queue& QueueOf(Origin origin) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    return origin == Origin::kPeer ? of_peers_ : of_clients_;
  }

  const Clock& clock_;
  const absl::Status refusal_;

  mutable Mutex mu_;
  Queue of_peers_ ABSL_GUARDED_BY(mu_);
  Queue of_clients_ ABSL_GUARDED_BY(mu_);
  absl::Duration refused_at_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
};

}  // namespace paramo::serving
