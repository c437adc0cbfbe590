#include "common/base/fault_point.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <chrono>
#include <cstdint>
#include <cstdlib>
#include <mutex>
#include <string>
#include <thread>

#include "common/base/descriptor.h"

namespace paramo {
namespace fault_internal {

std::atomic<bool> enabled{false};

namespace {

constexpr auto kHoldPollPeriod = std::chrono::milliseconds(1);

struct FaultDirectory {
  std::mutex mu;
  std::string path;
};

// Never destroyed, because threads may pass a point while the process exits.
FaultDirectory& TheFaultDirectory() {
  static auto* const directory = new FaultDirectory;
  return *directory;
}

// One arrival at a point. The point's file is an array of 64-bit integers: the
// number of arrivals that may pass, and then the process id of each arrival.
class Arrival {
 public:
  explicit Arrival(std::string_view name) : file_(Open(name)) {
    const int64_t pid = ::getpid();
    if (file_.valid() && ::write(file_.get(), &pid, kWord) == kWord) {
      number_ = ::lseek(file_.get(), 0, SEEK_CUR) / kWord - 1;
    }
  }

  // Reads through the descriptor, so that a new file with the same name does
  // not hold this arrival again.
  bool IsHeld() const {
    struct stat status = {};
    int64_t allowed = 0;
    return number_ > 0 && ::fstat(file_.get(), &status) == 0 &&
           status.st_nlink > 0 &&
           ::pread(file_.get(), &allowed, kWord, 0) == kWord &&
           number_ > allowed;
  }

 private:
  static constexpr ssize_t kWord = sizeof(int64_t);

  static Descriptor Open(std::string_view name) {
    constexpr int kFlags = O_RDWR | O_APPEND | O_CLOEXEC | O_NOFOLLOW;
    std::string path;
    {
      FaultDirectory& directory = TheFaultDirectory();
      const std::lock_guard lock(directory.mu);
      path = directory.path;
    }
    path.append("/").append(name);
    const std::string own = path + "@" + std::to_string(::getpid());
    Descriptor file(::open(own.c_str(), kFlags));
    if (file.valid()) return file;
    return Descriptor(::open(path.c_str(), kFlags));
  }

  const Descriptor file_;
  int64_t number_ = 0;  // counts from 1; 0 if no test watches the point
};

[[maybe_unused]] const bool kReadFaultVariable = [] {
  const char* directory = ::secure_getenv("PARAMO_FAULT_DIR");
  if (directory != nullptr && *directory != '\0') EnableFaultPoints(directory);
  return true;
}();

}  // namespace

void Wait(std::string_view name) {
  const Arrival arrival(name);
  while (arrival.IsHeld()) std::this_thread::sleep_for(kHoldPollPeriod);
}

bool IsHeld(std::string_view name) { return Arrival(name).IsHeld(); }

}  // namespace fault_internal

void EnableFaultPoints(std::string_view directory) {
  auto& state = fault_internal::TheFaultDirectory();
  const std::lock_guard lock(state.mu);
  state.path = directory;
  fault_internal::enabled.store(true, std::memory_order_release);
}

}  // namespace paramo
