// Runs all calls into a library on one thread, whichever thread asks for them.
#pragma once

#include <functional>
#include <future>
#include <thread>

#include "absl/status/status.h"
#include "common/base/mutex.h"

namespace paramo {

// The thread lives as long as the object. Threads: one at a time.
class DedicatedThread {
 public:
  explicit DedicatedThread(const char* name);
  ~DedicatedThread();

  // The previous task must have finished.
  std::future<absl::Status> Start(std::function<absl::Status()> task);

 private:
  void Serve();

  Mutex mu_;
  CondVar wake_;
  std::packaged_task<absl::Status()> next_ ABSL_GUARDED_BY(mu_);
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  std::thread thread_;
};

}  // namespace paramo
