// An annotated mutex over std::mutex. Abseil's own is not used because the
// distribution's Abseil is built without ThreadSanitizer, which then reports
// races in race-free programs. The clang build enforces the annotations.
#pragma once

#include <pthread.h>

#include <algorithm>
#include <cerrno>
#include <ctime>
#include <mutex>

#include "absl/base/thread_annotations.h"
#include "absl/time/time.h"

namespace paramo {

class ABSL_LOCKABLE Mutex {
 public:
  void Lock() ABSL_EXCLUSIVE_LOCK_FUNCTION() { mu_.lock(); }
  void Unlock() ABSL_UNLOCK_FUNCTION() { mu_.unlock(); }
  // Tells the analysis, inside a lambda, that the caller holds the lock.
  void AssertHeld() ABSL_ASSERT_EXCLUSIVE_LOCK() {}

 private:
  friend class CondVar;
  std::mutex mu_;
};

class ABSL_SCOPED_LOCKABLE MutexLock {
 public:
  explicit MutexLock(Mutex& mu) ABSL_EXCLUSIVE_LOCK_FUNCTION(mu) : mu_(mu) {
    mu_.Lock();
  }
  ~MutexLock() ABSL_UNLOCK_FUNCTION() { mu_.Unlock(); }
  MutexLock(const MutexLock&) = delete;
  MutexLock& operator=(const MutexLock&) = delete;

 private:
  Mutex& mu_;
};

// Waits re-check their condition in the caller's loop:
//   while (!ready_) cv_.Wait(mu_);
//
// Timeouts run on CLOCK_MONOTONIC. std::condition_variable would use calendar
// time when built for a glibc before 2.30, as the portable wheel is.
class CondVar {
 public:
  CondVar() {
    pthread_condattr_t attributes;
    pthread_condattr_init(&attributes);
    pthread_condattr_setclock(&attributes, CLOCK_MONOTONIC);
    pthread_cond_init(&cv_, &attributes);
    pthread_condattr_destroy(&attributes);
  }
  ~CondVar() { pthread_cond_destroy(&cv_); }
  CondVar(const CondVar&) = delete;
  CondVar& operator=(const CondVar&) = delete;

  void Wait(Mutex& mu) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu) {
    pthread_cond_wait(&cv_, mu.mu_.native_handle());
  }

  // Returns false when `timeout` passed without a notification.
  bool WaitFor(Mutex& mu, absl::Duration timeout)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu) {
    timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    const timespec until =
        absl::ToTimespec(absl::DurationFromTimespec(now) +
                         std::max(timeout, absl::ZeroDuration()));
    return pthread_cond_timedwait(&cv_, mu.mu_.native_handle(), &until) !=
           ETIMEDOUT;
  }

  void NotifyOne() { pthread_cond_signal(&cv_); }
  void NotifyAll() { pthread_cond_broadcast(&cv_); }

 private:
  pthread_cond_t cv_;
};

}  // namespace paramo
