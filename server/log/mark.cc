#include "server/log/mark.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>

#include "common/base/log.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"

namespace paramo {
namespace {

struct StoredExtent {
  LogExtent extent;
  uint64_t checksum = 0;
};
static_assert(sizeof(StoredExtent) == LogMark::kStampOffset);

constexpr size_t kRunOffset = LogMark::kStampOffset + 8;

}  // namespace

std::optional<LogExtent> LogMark::Read(const std::string& path) {
  const Descriptor file(open(path.c_str(), O_RDONLY | O_CLOEXEC));
  if (!file.valid()) return std::nullopt;
  StoredExtent stored;
  if (read(file.get(), &stored, sizeof(stored)) == sizeof(stored) &&
      stored.checksum == HashBytes64(&stored.extent, sizeof(stored.extent))) {
    return stored.extent;
  }
  LogWarning("%s is damaged; the log is not checked for missing files", path);
  return std::nullopt;
}

uint64_t LogMark::ReadRun(const std::string& path) {
  const Descriptor file(open(path.c_str(), O_RDONLY | O_CLOEXEC));
  uint64_t run = 0;
  const bool is_read = file.valid() && pread(file.get(), &run, sizeof(run),
                                             kRunOffset) == sizeof(run);
  return is_read ? run : 0;
}

absl::Status LogMark::Open(const std::string& path, const LogExtent& extent,
                           uint64_t run) {
  path_ = path;
  file_ = Descriptor(open(path.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, 0644));
  if (!file_.valid()) return ErrnoStatus(errno, "opening " + path);
  if (pwrite(file_.get(), &run, sizeof(run), kRunOffset) != sizeof(run)) {
    return ErrnoStatus(errno, "writing " + path);
  }
  {
    MutexLock lock(mu_);
    extent_ = extent;
  }
  return SetOldest(extent.oldest);
}

// These two updates ignore errors, because the mark may lag.
void LogMark::SetNewest(uint64_t number, uint32_t header_crc,
                        uint64_t position) {
  MutexLock lock(mu_);
  extent_.newest = number;
  extent_.newest_crc = header_crc;
  extent_.written = extent_.durable = position;
  Write();
}

void LogMark::SetWritten(uint64_t position) {
  MutexLock lock(mu_);
  extent_.written = position;
  Write();
}

absl::Status LogMark::SetDurable(uint64_t position) {
  if (!file_.valid()) return absl::OkStatus();
  MutexLock lock(mu_);
  extent_.durable = std::max(extent_.durable, position);
  if (Write() || errno == ENOSPC || errno == EDQUOT) return absl::OkStatus();
  return ErrnoStatus(errno, "writing " + path_);
}

absl::Status LogMark::SetOldest(uint64_t number) {
  if (!file_.valid()) return absl::OkStatus();
  {
    MutexLock lock(mu_);
    extent_.oldest = number;
    if (!Write()) return ErrnoStatus(errno, "writing " + path_);
  }
  if (fdatasync(file_.get()) == 0) return absl::OkStatus();
  return ErrnoStatus(errno, "syncing " + path_);
}

bool LogMark::Write() {
  if (!file_.valid()) return false;
  const StoredExtent stored = {extent_, HashBytes64(&extent_, sizeof(extent_))};
  return pwrite(file_.get(), &stored, sizeof(stored), 0) == sizeof(stored);
}

}  // namespace paramo
