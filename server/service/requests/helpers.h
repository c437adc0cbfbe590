// Threads that lend a hand with large requests. Who reads a request runs its
// tasks too, so with few clients the other cores would have nothing to do.
#pragma once

#include <chrono>
#include <deque>
#include <functional>
#include <thread>
#include <vector>

#include "common/base/mutex.h"

namespace paramo {

// Threads: any. Life: the destructor returns when every call has.
class Helpers {
 public:
  explicit Helpers(int threads);
  ~Helpers() { Stop(); }
  Helpers(const Helpers&) = delete;
  Helpers& operator=(const Helpers&) = delete;

  // Waits for all accepted work, and accepts no more. One caller at a time.
  void Stop();

  // Whether a thread that many requests pass through should hand its work over.
  // It has up to a quarter of a server's work, so it can keep four cores busy.
  bool are_many() const { return threads_.size() >= 4; }

  size_t idle() {
    MutexLock lock(mu_);
    return idle_;
  }
  // Has an idle thread call `help`. False: none is idle, and nobody does.
  // `caller` is a name for Withdraw.
  bool Call(std::function<void()> help, const void* caller = nullptr);
  // Cancels the calls of `caller` that no thread has begun. Returns how many.
  size_t Withdraw(const void* caller);

  // Shares work(0) to work(count - 1) among this thread and the idle helpers.
  // Returns when all have begun and this thread's share is done.
  void Spread(size_t count, std::function<void(size_t)> work);

  // Queues a short piece of work that nobody waits for. Calls go first, and a
  // thread counts as idle meanwhile. False: there is no thread or no room.
  bool Later(std::function<void()> work);
  // Starts no work of Later for this long. Replaces an earlier pause.
  void PauseLater(std::chrono::microseconds pause);

 private:
  struct Wanted {
    std::function<void()> help;
    const void* caller;
  };

  void Run();
  void WaitForWork() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  Mutex mu_;
  CondVar wake_;
  size_t idle_ ABSL_GUARDED_BY(mu_) = 0;  // that nobody has called
  std::vector<Wanted> calls_ ABSL_GUARDED_BY(mu_);
  std::deque<std::function<void()>> later_ ABSL_GUARDED_BY(mu_);
  std::chrono::steady_clock::time_point paused_until_ ABSL_GUARDED_BY(mu_);
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  std::vector<std::thread> threads_;
};

}  // namespace paramo
