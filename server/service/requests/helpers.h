// Threads that lend a hand with large requests. Who reads a request runs its
// tasks too, so with few clients the other cores would have nothing to do.
#pragma once

#include <functional>
#include <thread>
#include <vector>

#include "common/base/mutex.h"

namespace paramo {

// Threads: any. Life: the destructor returns when every call has.
class Helpers {
 public:
  explicit Helpers(int threads);
  ~Helpers();
  Helpers(const Helpers&) = delete;
  Helpers& operator=(const Helpers&) = delete;

  // Has an idle thread call `help`. False: none is idle, and nobody does.
  // `caller` is a name for Withdraw.
  bool Call(std::function<void()> help, const void* caller = nullptr);
  // True: no thread had begun with that call, and none will.
  bool Withdraw(const void* caller);

 private:
  struct Wanted {
    std::function<void()> help;
    const void* caller;
  };

  void Run();

  Mutex mu_;
  CondVar wake_;
  size_t idle_ ABSL_GUARDED_BY(mu_) = 0;  // that nobody has called
  std::vector<Wanted> calls_ ABSL_GUARDED_BY(mu_);
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  std::vector<std::thread> threads_;
};

}  // namespace paramo
