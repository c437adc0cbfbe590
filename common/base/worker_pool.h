// Threads for work that waits for the disk or for another server.
#pragma once

#include <pthread.h>

#include <cstddef>
#include <deque>
#include <functional>
#include <thread>
#include <utility>
#include <vector>

#include "common/base/mutex.h"

namespace paramo {

// Jobs start in order. Threads are created as they are needed. Threads: any.
class WorkerPool {
 public:
  // `name` is a literal of at most 15 characters.
  WorkerPool(const char* name, size_t threads_max)
      : name_(name), threads_max_(threads_max) {}
  ~WorkerPool() { Stop(); }

  void Run(std::function<void()> job) {
    MutexLock lock(mu_);
    if (stopping_) return;
    jobs_.push_back(std::move(job));
    if (jobs_.size() > idle_ && threads_.size() < threads_max_) {
      threads_.emplace_back([this] { Work(); });
    }
    wake_.NotifyOne();
  }

  // Waits for the running jobs and drops the others.
  void Stop() {
    std::vector<std::thread> threads;
    std::deque<std::function<void()>> dropped;
    {
      MutexLock lock(mu_);
      stopping_ = true;
      threads.swap(threads_);
      dropped.swap(jobs_);
      wake_.NotifyAll();
    }
    for (std::thread& thread : threads) thread.join();
  }

 private:
  void Work() {
    pthread_setname_np(pthread_self(), name_);
    while (const std::function<void()> job = Next()) job();
  }

  // Null after Stop.
  std::function<void()> Next() {
    MutexLock lock(mu_);
    ++idle_;
    while (jobs_.empty() && !stopping_) wake_.Wait(mu_);
    --idle_;
    if (stopping_) return nullptr;
    std::function<void()> job = std::move(jobs_.front());
    jobs_.pop_front();
    return job;
  }

  const char* const name_;
  const size_t threads_max_;

  Mutex mu_;
  CondVar wake_;
  std::deque<std::function<void()>> jobs_ ABSL_GUARDED_BY(mu_);
  std::vector<std::thread> threads_ ABSL_GUARDED_BY(mu_);
  size_t idle_ ABSL_GUARDED_BY(mu_) = 0;
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
};

}  // namespace paramo
