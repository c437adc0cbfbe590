// A thread that repeats one step with pauses in between.
#pragma once

#include <pthread.h>

#include <functional>
#include <thread>
#include <utility>

#include "absl/time/time.h"
#include "common/base/mutex.h"

namespace paramo {

// Owns the thread. Declare it after the members that the step uses, so that it
// stops before they are destroyed.
//
// Threads: one caller at a time for Start and Stop; any for stopping.
class PeriodicThread {
 public:
  // Does the work once, and returns the pause before the next call.
  using Step = std::function<absl::Duration()>;

  ~PeriodicThread() { Stop(); }

  // Starts the thread; call it at most once. `name` is a literal of at most 15
  // characters. Without `first_pause`, the step runs at least once.
  void Start(const char* name, Step step, absl::Duration first_pause = {}) {
    thread_ = std::thread([this, name, step = std::move(step), first_pause] {
      pthread_setname_np(pthread_self(), name);
      if (first_pause > absl::ZeroDuration() && !Pause(first_pause)) return;
      while (Pause(step())) continue;
    });
  }

  // Ends the pause, or waits for the running step. The step must not call it.
  void Stop() {
    {
      MutexLock lock(mu_);
      stopping_ = true;
      wake_.NotifyOne();
    }
    if (thread_.joinable()) thread_.join();
  }

  // Returns whether Stop was called, so that a long step can end early.
  bool stopping() const {
    MutexLock lock(mu_);
    return stopping_;
  }

 private:
  // Returns false if the thread must end.
  bool Pause(absl::Duration time) {
    MutexLock lock(mu_);
    while (!stopping_ && wake_.WaitFor(mu_, time)) continue;
    return !stopping_;
  }

  mutable Mutex mu_;
  CondVar wake_;
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  std::thread thread_;
};

}  // namespace paramo
