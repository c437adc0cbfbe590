// An LD_PRELOAD library that sets the calendar clock of one process. The file
// $CALENDAR_OFFSET_FILE holds the offset in seconds as an int64, which the test
// may overwrite at any time. Monotonic clocks are not affected.
//
// The kernel compares absolute timeouts with the machine's clock, so those are
// translated. As after a real step, a wait in progress ends at its old date.
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <unistd.h>

#include <cerrno>
#include <cstdarg>
#include <cstdint>
#include <cstdlib>
#include <ctime>

namespace {

// Monotonic times are far below this date in 2001.
constexpr time_t kEarliestDate = 1'000'000'000;

template <typename Function>
Function* Real(const char* name) {
  return reinterpret_cast<Function*>(dlsym(RTLD_NEXT, name));
}

const int64_t* MapOffset() {
  const char* path = getenv("CALENDAR_OFFSET_FILE");
  const int fd = path == nullptr ? -1 : open(path, O_RDONLY | O_CLOEXEC);
  void* offset = mmap(nullptr, sizeof(int64_t), PROT_READ, MAP_SHARED, fd, 0);
  if (offset == MAP_FAILED) abort();
  close(fd);
  return static_cast<const int64_t*>(offset);
}

int64_t Offset() {
  static const int64_t* const offset = MapOffset();
  return __atomic_load_n(offset, __ATOMIC_RELAXED);
}

// Calls `times_out` with `date` on the machine's clock, and again if the clock
// was set back meanwhile. A step forward does not shorten the wait.
template <typename Wait>
void WaitForDate(const timespec& date, const Wait& times_out) {
  int64_t offset = 0;
  timespec real = date;
  do {
    offset = Offset();
    if (__builtin_sub_overflow(date.tv_sec, offset, &real.tv_sec)) real = date;
  } while (times_out(real) && Offset() < offset);
}

}  // namespace

// NOLINTBEGIN(readability-*,google-runtime-int): as in the C library.
extern "C" {

int clock_gettime(clockid_t clock, timespec* now) noexcept {
  static auto* const real = Real<int(clockid_t, timespec*)>("clock_gettime");
  const int result = real(clock, now);
  if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) {
    now->tv_sec += Offset();
  }
  return result;
}

int gettimeofday(timeval* now, void* /*zone*/) noexcept {
  timespec exact = {};
  const int result = clock_gettime(CLOCK_REALTIME, &exact);
  *now = {exact.tv_sec, exact.tv_nsec / 1000};
  return result;
}

time_t time(time_t* copy) noexcept {
  timespec now = {};
  clock_gettime(CLOCK_REALTIME, &now);
  if (copy != nullptr) *copy = now.tv_sec;
  return now.tv_sec;
}

int pthread_cond_timedwait(pthread_cond_t* condition, pthread_mutex_t* mutex,
                           const timespec* until) {
  if (until->tv_sec < kEarliestDate) {
    return pthread_cond_clockwait(condition, mutex, CLOCK_MONOTONIC, until);
  }
  int error = 0;
  WaitForDate(*until, [&](const timespec& date) {
    error = pthread_cond_clockwait(condition, mutex, CLOCK_REALTIME, &date);
    return error == ETIMEDOUT;
  });
  return error;
}

// Abseil, and gRPC through it, waits on a futex with this function.
long syscall(long number, ...) noexcept {
  static auto* const real = Real<long(long, ...)>("syscall");
  long words[6];
  va_list arguments;
  va_start(arguments, number);
  for (long& word : words) word = va_arg(arguments, long);
  va_end(arguments);
  const auto call = [&](auto timeout) {
    return real(number, words[0], words[1], words[2], timeout, words[4],
                words[5]);
  };
  if (number != SYS_futex || (words[1] & FUTEX_CLOCK_REALTIME) == 0 ||
      words[3] == 0) {
    return call(words[3]);
  }
  long result = 0;
  // NOLINTNEXTLINE(performance-no-int-to-ptr)
  const auto* until = reinterpret_cast<const timespec*>(words[3]);
  WaitForDate(*until, [&](const timespec& date) {
    result = call(&date);
    return result < 0 && errno == ETIMEDOUT;
  });
  return result;
}

}  // extern "C"
// NOLINTEND(readability-*,google-runtime-int)
