#include "common/strand/task_timer.h"

#include <algorithm>
#include <array>
#include <cstring>
#include <ctime>
#include <type_traits>
#include <utility>

#include "common/base/log.h"
#include "common/base/mutex.h"

namespace paramo {
namespace {

constexpr int64_t kSecondNs = 1'000'000'000;
constexpr int64_t kNotedNsMin = 8'000'000;
constexpr TaskTimes kLoggedMin = {absl::Seconds(1), absl::Milliseconds(100)};
constexpr int64_t kLogPeriodNs = 10 * kSecondNs;

int64_t ReadClockNs(clockid_t clock) {
  timespec time = {};
  clock_gettime(clock, &time);
  return time.tv_sec * kSecondNs + time.tv_nsec;
}

// The thread's processor time at its first call in the tick `now_ns`.
int64_t ProcessorNsAt(int64_t now_ns) {
  thread_local int64_t read_at_ns = 0;
  thread_local int64_t processor_ns = 0;
  if (std::exchange(read_at_ns, now_ns) != now_ns) {
    processor_ns = ReadClockNs(CLOCK_THREAD_CPUTIME_ID);
  }
  return processor_ns;
}

TaskTimes Longer(const TaskTimes& a, const TaskTimes& b) {
  return {std::max(a.elapsed, b.elapsed), std::max(a.processor, b.processor)};
}

class LongTasks {
 public:
  // Not on the heap, because a warm server's requests allocate nothing.
  static LongTasks& Get() {
    static_assert(std::is_trivially_destructible_v<LongTasks>,
                  "threads may outlive main");
    static LongTasks tasks;
    return tasks;
  }

  // Returns the longest times of this minute and the last.
  TaskTimes Add(const TaskTimes& times, int64_t now_ns) {
    MutexLock lock(mu_);
    const int64_t minute = now_ns / (60 * kSecondNs);
    if (minute > minute_) {
      longest_ = {TaskTimes(),
                  minute == minute_ + 1 ? longest_[0] : TaskTimes()};
      minute_ = minute;
    }
    longest_[0] = Longer(longest_[0], times);
    return Longer(longest_[0], longest_[1]);
  }

  bool TakeLogTurn(int64_t now_ns) {
    MutexLock lock(mu_);
    if (now_ns < log_at_ns_) return false;
    log_at_ns_ = now_ns + kLogPeriodNs;
    return true;
  }

 private:
  Mutex mu_;
  int64_t minute_ ABSL_GUARDED_BY(mu_) = 0;
  std::array<TaskTimes, 2> longest_ ABSL_GUARDED_BY(mu_);
  int64_t log_at_ns_ ABSL_GUARDED_BY(mu_) = 0;
};

}  // namespace

TaskTimes LongestTaskTimes() {
  return LongTasks::Get().Add({}, ReadClockNs(CLOCK_MONOTONIC_COARSE));
}

TaskTimer::TaskTimer(TaskName name)
    : name_(name),
      began_ns_(ReadClockNs(CLOCK_MONOTONIC_COARSE)),
      processor_ns_(ProcessorNsAt(began_ns_)) {}

TaskTimer::~TaskTimer() {
  const int64_t now_ns = ReadClockNs(CLOCK_MONOTONIC_COARSE);
  if (now_ns - began_ns_ < kNotedNsMin) return;
  const TaskTimes times = {
      absl::Nanoseconds(now_ns - began_ns_),
      absl::Nanoseconds(ProcessorNsAt(now_ns) - processor_ns_)};
  LongTasks::Get().Add(times, now_ns);
  const bool is_long = times.elapsed >= kLoggedMin.elapsed ||
                       times.processor >= kLoggedMin.processor;
  if (!is_long || !LongTasks::Get().TakeLogTurn(now_ns)) return;
  const char* slash = std::strrchr(name_.file, '/');
  LogInfo(
      "long task: %s (%s) held its shard for %.2f s and computed for %.2f s",
      name_.text, slash == nullptr ? name_.file : slash + 1,
      absl::ToDoubleSeconds(times.elapsed),
      absl::ToDoubleSeconds(times.processor));
}

}  // namespace paramo
