#include "server/service/requests/helpers.h"

#include <pthread.h>

#include <utility>

namespace paramo {

Helpers::Helpers(int threads) {
  for (int i = 0; i < threads; ++i) {
    threads_.emplace_back([this] { Run(); });
    pthread_setname_np(threads_.back().native_handle(), "helper");
  }
}

Helpers::~Helpers() {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    wake_.NotifyAll();
  }
  for (std::thread& thread : threads_) thread.join();
}

bool Helpers::Call(std::function<void()> help, const void* caller) {
  MutexLock lock(mu_);
  if (idle_ == 0) return false;
  --idle_;
  calls_.push_back({std::move(help), caller});
  wake_.NotifyOne();
  return true;
}

bool Helpers::Withdraw(const void* caller) {
  MutexLock lock(mu_);
  const size_t withdrawn = std::erase_if(
      calls_, [caller](const Wanted& call) { return call.caller == caller; });
  idle_ += withdrawn;
  return withdrawn > 0;
}

void Helpers::Run() {
  // Help is for cores that have nothing to do: a thread of this class takes
  // none from another when it is woken. A refusal costs speed, nothing else.
  const sched_param none = {};
  pthread_setschedparam(pthread_self(), SCHED_BATCH, &none);
  for (;;) {
    std::function<void()> help;
    {
      MutexLock lock(mu_);
      ++idle_;
      while (calls_.empty() && !stopping_) wake_.Wait(mu_);
      if (calls_.empty()) return;
      help = std::move(calls_.back().help);
      calls_.pop_back();
    }
    help();
  }
}

}  // namespace paramo
