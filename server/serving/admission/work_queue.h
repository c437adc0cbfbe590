// Admission control for one kind of request. A few requests run at a time, so
// that each finishes quickly. The others wait in order, or are refused at once
// if the requests before them would make them late.
#pragma once

#include <cstddef>
#include <functional>
#include <list>
#include <string>

#include "absl/container/flat_hash_map.h"
#include "absl/status/status.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "server/serving/admission/overload_timer.h"

namespace paramo::serving {

// How long the health check reports a refusal.
inline constexpr absl::Duration kRefusalMemory = absl::Seconds(3);

// A request is admitted if it is expected to finish within the first of these
// shares of its time. It is still refused if it turns out to need the second.
// The rest of the time is for other shards and for the reply.
inline constexpr double kAdmitShare = 0.75;
inline constexpr double kExpiryShare = 0.875;
// A shorter wait is no sign of overload, whatever the deadline.
inline constexpr absl::Duration kWaitMin = absl::Milliseconds(2);

// The OverloadedError for `work`, such as "searches".
absl::Status TooManyRequests(const std::string& work);

// An overload starts when a request is refused, or when its caller leaves while
// it waits. OverloadTimer ends it. A queue that is merely long is no overload,
// because many patient callers also cause one.
//
// It must outlive its turns. Threads: any.
class WorkQueue {
 public:
  struct Options {
    std::string work;  // for messages, such as "searches"
    size_t running_max = 1;
    size_t waiting_max = 0;
    // For requests that are forwarded only after their own turn, and have
    // therefore waited once already.
    bool peers_first = false;
  };

  // A forwarded request is refused later than a client's, because another shard
  // has already started on it.
  enum class Origin { kClient, kPeer };

  // The queue learns the time per unit of each kind separately, so that a long
  // request does not change the estimate for a short one.
  struct Size {
    size_t kind = 0;   // a hash
    double units = 1;  // positive
  };

  struct Demand {
    absl::Duration time_left;
    Origin origin = Origin::kClient;
    Size size = {};
    // Whether `time_left` is a default, because the caller stated no deadline.
    // During an overload, such a request joins only a short queue.
    bool is_time_assumed = false;
  };

  // One request's place in the queue. A request must not wait for another shard
  // while it runs, or two shards could deadlock. Threads: one.
  class Turn {
   public:
    explicit Turn(WorkQueue& queue) : queue_(queue) {}
    ~Turn() { End(); }
    Turn(const Turn&) = delete;
    Turn& operator=(const Turn&) = delete;

    // Joins the queue without blocking. Errors: OverloadedError
    absl::Status Join(const Demand& demand);
    // Whether Await would return at once.
    bool IsCalled() const;
    // Blocks until the request may run. It polls `cancelled` meanwhile.
    // Errors: CANCELLED; OverloadedError once too little time is left
    absl::Status Await(const std::function<bool()>& cancelled);
    // Lets the next request run. Idempotent.
    void End();

   private:
    friend class WorkQueue;
    enum class State { kOutside, kWaiting, kCalled, kRunning };

    WorkQueue& queue_;
    // All guarded by the queue's mutex.
    CondVar called_;
    State state_ = State::kOutside;
    std::list<Turn*>::iterator place_;  // in waiting_ or running_
    Demand demand_;
    bool is_beyond_short_queue_ = false;
    absl::Duration run_time_;  // as estimated when it joined
    absl::Duration joined_at_;
    absl::Duration started_at_;
  };

  WorkQueue(Options options, const Clock& clock);

  // Refuses a request as Join would, before it has a thread.
  absl::Status CheckRoom(const Demand& demand);

  // Reports a refusal for lack of memory. It affects only CheckLoad.
  void NoteShortage();
  // Fails for a few seconds after a refusal.
  absl::Status CheckLoad() const;

  size_t running_max() const { return options_.running_max; }

 private:
  // In seconds per unit.
  struct Pace {
    double average = 0;
    double last = 0;
  };

  bool HasFreeTurn() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  absl::Status CheckWait(const Demand& demand)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool IsBeyondShortQueue(const Demand& demand) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool StartsWithin(absl::Duration wait, Origin origin) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  absl::Duration LongestWait(const Demand& demand, double client_share) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  std::list<Turn*>::const_iterator FindPlace(Origin origin) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  absl::Duration Estimate(Size size) const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Learn(Size size, absl::Duration took) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  absl::Status Refuse(const Demand& demand) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void NoteLeaving(const Turn& turn) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  const Options options_;
  const Clock& clock_;
  const absl::Status refusal_;

  mutable Mutex mu_;
  std::list<Turn*> running_ ABSL_GUARDED_BY(mu_);  // including called turns
  std::list<Turn*> waiting_ ABSL_GUARDED_BY(mu_);
  absl::flat_hash_map<size_t, Pace> paces_ ABSL_GUARDED_BY(mu_);  // by kind
  absl::Duration refused_at_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
  OverloadTimer overload_ ABSL_GUARDED_BY(mu_);
  absl::Duration shortage_at_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
};

}  // namespace paramo::serving
