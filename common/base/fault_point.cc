#include "common/base/fault_point.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <chrono>
#include <cstdint>
#include <cstdlib>
#include <filesystem>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <thread>
#include <utility>

#include "common/base/descriptor.h"

namespace paramo {
namespace fault_internal {

std::atomic<bool> enabled{false};

namespace {

constexpr auto kHoldPollPeriod = std::chrono::milliseconds(1);

// Opens the files of points. Most points are not held, so it keeps a listing of
// the directory, and checks only its modification time for those.
class FaultDirectory {
 public:
  void Use(std::string_view path) {
    const std::lock_guard lock(mu_);
    path_ = path;
    directory_ =
        Descriptor(::open(path_.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
    modified_ = {};
  }

  // Prefers the file for this process. The result is invalid if there is none.
  Descriptor Open(std::string_view point) {
    constexpr int kFlags = O_RDWR | O_APPEND | O_CLOEXEC | O_NOFOLLOW;
    const std::lock_guard lock(mu_);
    if (!MayHave(point)) return Descriptor();
    // ThreadSanitizer does not intercept openat, and would report races with
    // the previous user of the descriptor's number.
    const std::string name = path_ + "/" + std::string(point);
    const std::string own = name + "@" + std::to_string(::getpid());
    Descriptor file(::open(own.c_str(), kFlags));
    if (file.valid()) return file;
    return Descriptor(::open(name.c_str(), kFlags));
  }

 private:
  using Steady = std::chrono::steady_clock;

  // Two changes within one tick of the kernel's clock have the same time, so a
  // listing is only taken once that time has been seen for longer.
  static constexpr auto kSettlingTime = std::chrono::milliseconds(50);

  bool MayHave(std::string_view point) {
    struct stat status = {};
    if (::fstat(directory_.get(), &status) != 0) return false;
    const std::pair modified(status.st_mtim.tv_sec, status.st_mtim.tv_nsec);
    if (modified != modified_) {
      modified_ = modified;
      noticed_at_ = Steady::now();
      points_.reset();
    }
    if (!points_ && Steady::now() - noticed_at_ > kSettlingTime) List();
    return !points_ || points_->contains(point);
  }

  void List() {
    points_.emplace();
    std::error_code error;
    for (std::filesystem::directory_iterator entry(path_, error), end;
         !error && entry != end; entry.increment(error)) {
      const std::string name = entry->path().filename();
      points_->insert(name.substr(0, name.find('@')));
    }
    if (error) points_.reset();
  }

  std::mutex mu_;  // guards all of the following
  std::string path_;
  Descriptor directory_;
  std::pair<time_t, long> modified_;
  Steady::time_point noticed_at_;
  std::optional<std::set<std::string, std::less<>>> points_;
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
  explicit Arrival(std::string_view name)
      : file_(TheFaultDirectory().Open(name)) {
    if (!file_.valid()) return;
    const int64_t pid = ::getpid();
    if (::write(file_.get(), &pid, kWord) == kWord) {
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
  fault_internal::TheFaultDirectory().Use(directory);
  fault_internal::enabled.store(true, std::memory_order_release);
}

}  // namespace paramo
