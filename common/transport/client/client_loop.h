// One thread of a ClientExecutor: a completion queue, closures posted to it,
// and timers.
//
// What comes is handled by one thread at a time: by one that waits for it, if
// there is any, since waking another one takes longer than reading an answer
// does; else by the loop's own.
#pragma once

#include <atomic>
#include <cstddef>
#include <functional>
#include <map>
#include <memory>
#include <thread>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/transport/completion.h"
#include "common/transport/server/live_calls.h"

namespace grpc {
class Alarm;
class CompletionQueue;
}  // namespace grpc

namespace paramo {

class TimerTarget {
 public:
  virtual ~TimerTarget() = default;
  virtual void OnTimer(absl::Duration now) = 0;
};

// Threads: any, for everything. No lock is held while closures, timers and
// completions run.
class ClientLoop final : private Completion {
 public:
  explicit ClientLoop(int index, const char* name = "client");
  // Waits until no call is live, runs what was posted, joins the thread.
  ~ClientLoop();

  grpc::CompletionQueue* queue() { return queue_.get(); }
  LiveCalls& live() { return live_; }

  // Steady time.
  absl::Duration Now() const { return clock_.Now(); }
  // What its channels add to their timeouts. Relaxed: a number on its own.
  absl::Duration slack() const {
    return absl::Milliseconds(slack_ms_.load(std::memory_order_relaxed));
  }
  void set_slack(absl::Duration slack) {
    slack_ms_.store(absl::ToInt64Milliseconds(slack),
                    std::memory_order_relaxed);
  }
  // Whether the calling thread is the one that handles what comes.
  bool OnThread() const {
    return runner_.load(std::memory_order_relaxed) ==
           std::this_thread::get_id();
  }

  // Handles what comes until `ready`: true, or until `timeout` has passed.
  bool RunUntil(absl::FunctionRef<bool()> ready, absl::Duration timeout);
  // What somebody waits for in RunUntil may be ready.
  void Announce();

  // Completes the operation of `tag` before the loop waits for what comes next.
  // Only from within a completion.
  void CompleteSoon(void* tag) {
    soon_.push_back(static_cast<Completion*>(tag));
  }

  // Runs `task`, soon, in the order posted, as what comes is handled.
  void Post(std::function<void()> task);

  // Calls target->OnTimer once, at `at` or soon after, if it still exists.
  void WakeAt(absl::Duration at, std::weak_ptr<TimerTarget> target);

  // Calls of OnTimer that are still to come.
  size_t timers() const {
    MutexLock lock(mu_);
    return timers_.size();
  }

 private:
  void Run(int index, const char* name);
  void TakeTurn();
  bool is_run() const { return runner_.load() != std::thread::id(); }
  void LeaveRun() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool HandleNext(absl::Duration until);
  void RunSoon();
  // Whether there were any.
  bool RunPosted();
  bool RunTimers();
  absl::Duration NextWake(absl::Duration until);

  // The thread may be asleep in the queue: an alarm for now wakes it.
  void Poke() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Complete(bool ok) override;  // of that alarm

  const SteadyClock clock_;
  std::atomic<int64_t> slack_ms_{0};
  LiveCalls live_;
  std::unique_ptr<grpc::CompletionQueue> queue_;
  std::unique_ptr<grpc::Alarm> alarm_;

  mutable Mutex mu_;
  std::vector<std::function<void()>> posted_ ABSL_GUARDED_BY(mu_);
  std::multimap<absl::Duration, std::weak_ptr<TimerTarget>> timers_
      ABSL_GUARDED_BY(mu_);
  // When the thread, asleep or about to be, wakes by itself.
  absl::Duration wakes_at_ ABSL_GUARDED_BY(mu_) = absl::ZeroDuration();
  bool poked_ ABSL_GUARDED_BY(mu_) = false;  // the alarm is set

  std::vector<Completion*> soon_;  // only for who handles what comes

  // Who handles what comes, if anybody does just now. Changed under mu_.
  std::atomic<std::thread::id> runner_{};
  int waiting_ ABSL_GUARDED_BY(mu_) = 0;  // in RunUntil, while another does
  absl::Duration left_at_ ABSL_GUARDED_BY(mu_) =
      -absl::InfiniteDuration();  // when somebody was in RunUntil last
  bool sleeps_ ABSL_GUARDED_BY(mu_) = false;  // the loop thread, on turn_
  CondVar turn_;                  // of the loop's own thread
  CondVar ready_;                 // of those who wait

  std::thread thread_;
};

}  // namespace paramo
