#include "tests/chaos/slow_disk.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cerrno>
#include <cstdlib>
#include <filesystem>
#include <system_error>

#include "absl/strings/str_cat.h"
#include "client/cli/local/process.h"
#include "common/base/status.h"

namespace paramo::chaos {

absl::StatusOr<std::string> FindDiskLibrary() {
  std::error_code error;
  std::string path =
      std::filesystem::read_symlink("/proc/self/exe", error).parent_path() /
      "../tests/libslow_disk.so";
  if (std::filesystem::exists(path, error)) return path;
  return absl::NotFoundError(absl::StrCat(path, " is missing"));
}

void PreloadDiskLibrary() {
  absl::StatusOr<std::string> libraries = FindDiskLibrary();
  if (!libraries.ok()) return;
  if (const char* others = std::getenv("LD_PRELOAD")) {
    absl::StrAppend(&*libraries, ":", others);
  }
  ::setenv("LD_PRELOAD", libraries->c_str(), /*replace=*/1);
}

absl::StatusOr<std::unique_ptr<SlowDisk>> SlowDisk::Create(
    const std::string& data_dir) {
  std::error_code ignored;  // open reports a missing parent
  std::filesystem::create_directories(data_dir, ignored);
  const std::string path = data_dir + kDiskControlSuffix;
  const cli::OwnedFd file(
      ::open(path.c_str(), O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600));
  if (file.get() < 0 || ::ftruncate(file.get(), sizeof(DiskControl)) != 0) {
    return ErrnoStatus(errno, absl::StrCat("cannot create ", path));
  }
  void* memory = ::mmap(nullptr, sizeof(DiskControl), PROT_READ | PROT_WRITE,
                        MAP_SHARED, file.get(), 0);
  if (memory == MAP_FAILED) {
    return ErrnoStatus(errno, absl::StrCat("cannot map ", path));
  }
  return std::unique_ptr<SlowDisk>(
      new SlowDisk(static_cast<DiskControl*>(memory)));
}

SlowDisk::~SlowDisk() {
  Heal();
  ::munmap(control_, sizeof(DiskControl));
}

void SlowDisk::Delay(DiskCall last, absl::Duration delay) {
  control_->delayed_calls = 0;
  control_->last_delayed = last;
  control_->delay_ms = absl::ToInt64Milliseconds(delay);  // saturates
}

}  // namespace paramo::chaos
