// The lookups that the event loops have received but not yet parsed. The excess
// is refused here, where a refusal costs a small fraction of an answer.
#pragma once

#include <atomic>
#include <cstddef>
#include <deque>
#include <functional>

#include "absl/status/status.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "server/rpc/event_loop.h"
#include "server/serving/admission/work_queue.h"

namespace paramo::serving {

// A burst may wait for half of its deadline. After a refusal, the backlog stays
// much shorter, because a long one would only add latency. Threads: any.
class Backlog {
 public:
  using Origin = WorkQueue::Origin;  // The requests of peers go first.
  // Answers the request, or refuses it if it has waited too long after all.
  using Job = std::function<void(const absl::Status& refusal)>;

  Backlog(size_t loops, const Clock& clock);

  // Admitted lookups that the RPC server has yet to open. They count as
  // waiting.
  std::atomic<size_t>& buffered() { return buffered_; }

  // Errors: OverloadedError
  absl::Status CheckRoom(const rpc::Preview& call, Origin origin);
  void Push(absl::Duration timeout, Origin origin, size_t bytes, Job job);
  // Runs jobs for a short time, on the calling thread.
  rpc::Slice RunSlice();
  // How a loop goes on if it has other work.
  rpc::Next ContinueWorking() const;

  // Reports that a later stage has refused a lookup.
  void NoteRefusal();
  // Fails for a few seconds after a refusal.
  absl::Status CheckLoad() const;

 private:
  struct Entry {
    absl::Duration expires_at;
    size_t bytes = 0;
    Job job;
  };

  size_t size() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    return of_peers_.size() + of_clients_.size();
  }
  bool IsShedding(absl::Duration now) const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  rpc::Next ContinueAt(absl::Duration now) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool HasRoom(const rpc::Preview& call, Origin origin) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  rpc::Slice EndSlice(absl::Duration start, size_t jobs_run)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  Entry Pop(absl::Duration now) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  const size_t open_calls_wanted_;
  const Clock& clock_;
  const absl::Status refusal_;
  std::atomic<size_t> buffered_ = 0;

  mutable Mutex mu_;
  std::deque<Entry> of_peers_ ABSL_GUARDED_BY(mu_);
  std::deque<Entry> of_clients_ ABSL_GUARDED_BY(mu_);
  size_t bytes_ ABSL_GUARDED_BY(mu_) = 0;
  bool is_idle_ ABSL_GUARDED_BY(mu_) = true;
  absl::Duration busy_since_ ABSL_GUARDED_BY(mu_);
  absl::Duration moved_at_ ABSL_GUARDED_BY(mu_);
  // The time between the starts of waiting jobs, as a moving average.
  double interval_ns_ ABSL_GUARDED_BY(mu_) = 0;
  // A longer average. It includes the pauses of a processor limit, between
  // which thousands of small lookups can run.
  double busy_ns_ ABSL_GUARDED_BY(mu_) = 0;
  double busy_jobs_ ABSL_GUARDED_BY(mu_) = 128;  // dampens an early stall
  // After a pause, the requests of that whole time arrive at once. The backlog
  // then accepts as much work, or it would run empty. Each job uses up a part.
  double pause_ns_ ABSL_GUARDED_BY(mu_) = 0;
  absl::Duration arrived_at_ ABSL_GUARDED_BY(mu_);
  absl::Duration refused_at_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
};

}  // namespace paramo::serving
