#include "tests/bench/large_usage.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <filesystem>
#include <fstream>
#include <random>
#include <vector>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "client/cli/local/process.h"
#include "common/base/status.h"

namespace paramo::bench::large {
namespace {

constexpr size_t kPieceBytes = size_t{4} << 20;

// The number after `label` in a file of /proc/PID; 0 if there is none.
double ProcNumber(pid_t pid, const char* file, const std::string& label) {
  std::ifstream in(absl::StrCat("/proc/", pid, "/", file));
  double number = 0;
  for (std::string word; in >> word;) {
    if (word == label && in >> number) break;
  }
  return number;
}

// Files come and go during the walk, so errors count as 0.
double AllocatedBytes(const std::filesystem::path& path) {
  struct stat file = {};
  if (::stat(path.c_str(), &file) != 0) return 0;
  return static_cast<double>(file.st_blocks) * 512;
}

double UnlinkedBytes(const std::string& data_dir, pid_t pid) {
  namespace fs = std::filesystem;
  double bytes = 0;
  std::error_code error;
  for (fs::directory_iterator fd(absl::StrCat("/proc/", pid, "/fd"), error);
       !error && fd != fs::directory_iterator(); fd.increment(error)) {
    std::error_code closed;
    const std::string target = fs::read_symlink(*fd, closed).string();
    if (absl::StartsWith(target, data_dir + "/") &&
        absl::EndsWith(target, " (deleted)")) {
      bytes += AllocatedBytes(*fd);
    }
  }
  return bytes;
}

}  // namespace

double PeakResidentBytes(pid_t pid) {
  return ProcNumber(pid, "status", "VmHWM:") * 1024;
}

absl::Status ResetPeak(pid_t pid) {
  const std::string path = absl::StrCat("/proc/", pid, "/clear_refs");
  if (std::ofstream(path) << "5" << std::flush) return absl::OkStatus();
  return ErrnoStatus(errno, absl::StrCat("cannot write ", path));
}

double WrittenBytes(pid_t pid) { return ProcNumber(pid, "io", "write_bytes:"); }

DiskUse MeasureDiskUse(const std::string& data_dir, pid_t server) {
  using Walk = std::filesystem::recursive_directory_iterator;
  DiskUse use = {.other = UnlinkedBytes(data_dir, server)};
  const std::string log_dir = data_dir + "/log/";
  std::error_code error;
  for (Walk file(data_dir, error); !error && file != Walk();
       file.increment(error)) {
    const bool is_log = absl::StartsWith(file->path().native(), log_dir);
    (is_log ? use.log : use.other) += AllocatedBytes(*file);
  }
  return use;
}

absl::StatusOr<DiskRates> MeasureDiskRates(const std::string& directory,
                                           uint64_t bytes) {
  const std::string path = directory + "/disk-rate";
  const auto failed = [&](const char* verb) {
    return ErrnoStatus(errno, absl::StrCat("cannot ", verb, " ", path));
  };
  const cli::OwnedFd file(
      ::open(path.c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0600));
  if (file.get() < 0 || ::unlink(path.c_str()) != 0) return failed("create");
  // Random, because some disks compress.
  std::vector<uint64_t> piece(kPieceBytes / sizeof(uint64_t));
  std::generate(piece.begin(), piece.end(), std::mt19937_64(1));

  const absl::Time start = absl::Now();
  uint64_t written = 0;
  while (written < bytes) {
    const ssize_t count = ::write(file.get(), piece.data(), kPieceBytes);
    if (count < 0) return failed("write");
    written += static_cast<uint64_t>(count);
  }
  if (::fdatasync(file.get()) != 0) return failed("sync");
  const absl::Time synced = absl::Now();

  errno = ::posix_fadvise(file.get(), 0, 0, POSIX_FADV_DONTNEED);
  if (errno != 0) return failed("drop the cached pages of");
  const absl::Time dropped = absl::Now();
  for (uint64_t offset = 0; offset < written;) {
    const ssize_t count = ::pread(file.get(), piece.data(), kPieceBytes,
                                  static_cast<off_t>(offset));
    if (count <= 0) return failed("read");
    offset += static_cast<uint64_t>(count);
  }
  const auto size = static_cast<double>(written);
  return DiskRates{.write = size / absl::ToDoubleSeconds(synced - start),
                   .read = size / absl::ToDoubleSeconds(absl::Now() - dropped)};
}

}  // namespace paramo::bench::large
