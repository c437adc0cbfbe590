// The test's side of a fault point; see docs/internals/fault_points.md.
#pragma once

#include <fcntl.h>
#include <unistd.h>

#include <cstdint>
#include <filesystem>
#include <string>
#include <string_view>

#include "common/base/check.h"
#include "common/base/descriptor.h"
#include "tests/kit/wait.h"

namespace paramo {

// Holds a point in the processes whose $PARAMO_FAULT_DIR is `directory`, until
// it is destroyed. `point` may end with "@PID" to select one process.
class FaultHold {
 public:
  // The first `allowed` arrivals pass.
  FaultHold(const std::filesystem::path& directory, std::string_view point,
            int64_t allowed = 0)
      : path_(directory / point) {
    const std::string draft = path_.string() + ".new";
    file_ = Descriptor(
        ::open(draft.c_str(), O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0600));
    Allow(allowed);
    PARAMO_CHECK(::rename(draft.c_str(), path_.c_str()) == 0);
  }
  ~FaultHold() { ::unlink(path_.c_str()); }
  FaultHold(const FaultHold&) = delete;
  FaultHold& operator=(const FaultHold&) = delete;

  int64_t arrivals() const {
    return ::lseek(file_.get(), 0, SEEK_END) / kWord - 1;
  }

  // Waits for an arrival that is held, and returns its process id, or -1 after
  // kHangLimit.
  pid_t Wait() const {
    int64_t pid = -1;
    WaitUntil([&] {
      return ::pread(file_.get(), &pid, kWord, (allowed_ + 1) * kWord) == kWord;
    });
    return static_cast<pid_t>(pid);
  }

  // Lets `count` more arrivals pass.
  void Allow(int64_t count = 1) {
    allowed_ += count;
    PARAMO_CHECK(::pwrite(file_.get(), &allowed_, kWord, 0) == kWord);
  }

 private:
  static constexpr ssize_t kWord = sizeof(int64_t);

  const std::filesystem::path path_;
  Descriptor file_;
  int64_t allowed_ = 0;
};

}  // namespace paramo
