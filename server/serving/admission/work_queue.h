// Admission control for one kind of request. A few requests run at a time, so
// that each finishes quickly. The others wait in order, or are refused at once
// if they would not finish well before their deadline.
#pragma once

#include <cstddef>
#include <functional>
#include <list>
#include <string>

#include "absl/status/status.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"

namespace paramo::serving {

// How long the health check reports a refusal.
inline constexpr absl::Duration kRefusalMemory = absl::Seconds(3);

// For this long after a refusal, a queue stays short. Under lasting overload, a
// long queue only adds latency, threads and cache misses.
inline constexpr absl::Duration kSheddingTime = absl::Milliseconds(500);

// The OverloadedError for `work`, such as "searches".
absl::Status TooManyRequests(const std::string& work);

// It must outlive its turns. Threads: any.
class WorkQueue {
 public:
  struct Options {
    std::string work;  // for messages, such as "searches"
    size_t running_max = 1;
    size_t waiting_max = 0;
  };

  // A forwarded request is refused later than a client's, because another shard
  // has already started on it.
  enum class Origin { kClient, kPeer };

  // One request's place in the queue. A request must not wait for another shard
  // while it runs, or two shards could deadlock. Threads: one.
  class Turn {
   public:
    explicit Turn(WorkQueue& queue) : queue_(queue) {}
    ~Turn() { End(); }
    Turn(const Turn&) = delete;
    Turn& operator=(const Turn&) = delete;

    // Joins the queue without blocking. Errors: OverloadedError
    absl::Status Join(absl::Duration time_left, Origin origin);
    // Blocks until the request may run. It polls `cancelled` meanwhile.
    // Errors: CANCELLED; OverloadedError once too little time is left
    absl::Status Await(const std::function<bool()>& cancelled);
    // Lets the next request run. Idempotent.
    void End();

   private:
    enum class State { kOutside, kWaiting, kCalled, kRunning };

    WorkQueue& queue_;
    // All guarded by the queue's mutex.
    CondVar called_;
    State state_ = State::kOutside;
    std::list<Turn*>::iterator place_;  // while it waits
    absl::Duration deadline_;           // of the work; the reply needs time too
    absl::Duration started_at_;
  };

  WorkQueue(Options options, const Clock& clock);

  // Refuses a request as Join would, before it has a thread.
  absl::Status CheckRoom(absl::Duration time_left, Origin origin);

  // Reports a refusal for lack of memory. It affects only CheckLoad.
  void NoteShortage();
  // Fails for a few seconds after a refusal.
  absl::Status CheckLoad() const;

  size_t running_max() const { return options_.running_max; }

 private:
  bool HasFreeTurn() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool MayWait(absl::Duration time_left, Origin origin) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  absl::Status Refuse() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  const Options options_;
  const Clock& clock_;
  const absl::Status refusal_;

  mutable Mutex mu_;
  size_t running_ ABSL_GUARDED_BY(mu_) = 0;  // including called turns
  std::list<Turn*> waiting_ ABSL_GUARDED_BY(mu_);
  absl::Duration run_time_ ABSL_GUARDED_BY(mu_);  // a moving average
  absl::Duration refused_at_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
  absl::Duration shortage_at_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
};

}  // namespace paramo::serving
