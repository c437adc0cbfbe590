// The totals that counting_device.py reports as `Counts`.
#pragma once

#include <atomic>
#include <cstdint>
#include <ctime>

namespace counting {

// PyTorch's backends are global, and so is their state.
inline std::atomic<int64_t> uploads, downloads, waits, operators, nanoseconds;

// Adds the processor time of its scope to `nanoseconds`. With a GPU, the host
// would not do that work.
class DeviceWork {
 public:
  DeviceWork() : start_(depth_++ == 0 ? Now() : 0) {}
  ~DeviceWork() {
    if (--depth_ == 0) nanoseconds += Now() - start_;
  }

 private:
  static int64_t Now() {
    timespec now{};
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return now.tv_sec * 1'000'000'000 + now.tv_nsec;
  }

  static inline thread_local int depth_ = 0;
  const int64_t start_;
};

}  // namespace counting
