#include "common/cuda/dedicated_thread.h"

#include <pthread.h>

#include <utility>

namespace paramo {

DedicatedThread::DedicatedThread(const char* name)
    : thread_(&DedicatedThread::Serve, this) {
  pthread_setname_np(thread_.native_handle(), name);
}

DedicatedThread::~DedicatedThread() {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    wake_.NotifyOne();
  }
  thread_.join();
}

std::future<absl::Status> DedicatedThread::Start(
    std::function<absl::Status()> task) {
  MutexLock lock(mu_);
  next_ = std::packaged_task<absl::Status()>(std::move(task));
  wake_.NotifyOne();
  return next_.get_future();
}

void DedicatedThread::Serve() {
  while (true) {
    std::packaged_task<absl::Status()> task;
    {
      MutexLock lock(mu_);
      while (!next_.valid() && !stopping_) wake_.Wait(mu_);
      if (!next_.valid()) return;
      task.swap(next_);
    }
    task();
  }
}

}  // namespace paramo
