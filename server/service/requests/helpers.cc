#include "server/service/requests/helpers.h"

#include <pthread.h>

#include <atomic>
#include <memory>
#include <utility>

namespace paramo {

Helpers::Helpers(int threads) {
  for (int i = 0; i < threads; ++i) {
    threads_.emplace_back([this] { Run(); });
    pthread_setname_np(threads_.back().native_handle(), "helper");
  }
}

void Helpers::Stop() {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    wake_.NotifyAll();
  }
  for (std::thread& thread : threads_) {
    if (thread.joinable()) thread.join();
  }
}

bool Helpers::Call(std::function<void()> help, const void* caller) {
  {
    MutexLock lock(mu_);
    if (stopping_ || idle_ == 0) return false;
    --idle_;
    calls_.push_back({std::move(help), caller});
  }
  wake_.NotifyOne();  // a system call, for which other callers must not wait
  return true;
}

size_t Helpers::Withdraw(const void* caller) {
  MutexLock lock(mu_);
  const size_t withdrawn = std::erase_if(
      calls_, [caller](const Wanted& call) { return call.caller == caller; });
  idle_ += withdrawn;
  return withdrawn;
}

void Helpers::Spread(size_t count, std::function<void(size_t)> work) {
  struct Shared {  // by this thread and its helpers
    std::function<void(size_t)> work;
    std::atomic<size_t> next{0};  // relaxed: who takes an index runs it
  };
  const auto shared = std::make_shared<Shared>();
  shared->work = std::move(work);
  const auto take = [shared, count] {
    for (;;) {
      const size_t i = shared->next.fetch_add(1, std::memory_order_relaxed);
      if (i >= count) return;
      shared->work(i);
    }
  };
  size_t threads = 1;
  while (threads < count && Call(take, shared.get())) ++threads;
  take();
  if (threads > 1) Withdraw(shared.get());
}

bool Helpers::Later(std::function<void()> work) {
  constexpr size_t kQueuedMax = 4096;
  {
    MutexLock lock(mu_);
    if (stopping_ || threads_.empty() || later_.size() >= kQueuedMax)
      return false;
    later_.push_back(std::move(work));
  }
  wake_.NotifyOne();
  return true;
}

void Helpers::PauseLater(std::chrono::microseconds pause) {
  MutexLock lock(mu_);
  const auto until = std::chrono::steady_clock::now() + pause;
  if (until < std::exchange(paused_until_, until) && !later_.empty()) {
    wake_.NotifyAll();
  }
}

void Helpers::WaitForWork() {
  while (calls_.empty() && !stopping_) {
    if (later_.empty()) {
      wake_.Wait(mu_);
      continue;
    }
    const auto left = paused_until_ - std::chrono::steady_clock::now();
    if (left.count() <= 0) return;
    wake_.WaitFor(mu_, absl::FromChrono(left));
  }
}

void Helpers::Run() {
  // Help is for cores that have nothing to do: a thread of this class takes
  // none from another when it is woken. A refusal costs speed, nothing else.
  const sched_param none = {};
  pthread_setschedparam(pthread_self(), SCHED_BATCH, &none);
  for (bool counted_idle = false;;) {
    std::function<void()> help;
    {
      MutexLock lock(mu_);
      if (!counted_idle) ++idle_;
      WaitForWork();
      counted_idle = calls_.empty();
      if (!calls_.empty()) {
        help = std::move(calls_.back().help);
        calls_.pop_back();
      } else if (!later_.empty()) {
        help = std::move(later_.front());
        later_.pop_front();
      } else {
        return;
      }
    }
    help();
  }
}

}  // namespace paramo
