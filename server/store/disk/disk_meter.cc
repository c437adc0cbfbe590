#include "server/store/disk/disk_meter.h"

#include <sys/stat.h>
#include <sys/statvfs.h>

#include <algorithm>
#include <filesystem>
#include <utility>

#include "common/clock/clock.h"

namespace paramo {
namespace {

constexpr int kMeasurePeriodPerCost = 20;
// Files change while they are measured, so a small excess disproves no quota.
constexpr uint64_t kQuotaErrorDivisor = 16;

// Returns 0 for a file that has been deleted.
uint64_t OccupiedBytes(const char* path) {
  struct stat status = {};
  if (lstat(path, &status) != 0) return 0;
  return static_cast<uint64_t>(status.st_blocks) * S_BLKSIZE;
}

}  // namespace

DiskMarks DiskMarks::For(uint64_t total_bytes) {
  constexpr uint64_t kMebibyte = uint64_t{1} << 20;
  const uint64_t share = total_bytes / 20;
  DiskMarks marks;
  // Half of the smallest reserve lets the metadata store reopen (2 MiB).
  marks.reserve = std::clamp(share, std::min(8 * kMebibyte, total_bytes / 8),
                             64 * kMebibyte);
  // The log's buffer (128 MiB by default), and as much again between two polls.
  marks.low = std::min(share, 256 * kMebibyte);
  marks.high = marks.low + marks.low / 2;
  marks.control = std::min(marks.reserve / 2, 8 * kMebibyte);
  marks.quota = marks.reserve + std::min(marks.low, marks.reserve / 2);
  return marks;
}

uint64_t MeasureFiles(const std::string& path) {
  uint64_t bytes = OccupiedBytes(path.c_str());
  std::error_code error;
  // A folder that is unreadable or vanishes must not hide the other folders.
  for (std::filesystem::directory_iterator file(path, error), end;
       !error && file != end; file.increment(error)) {
    const bool is_folder =
        !file->is_symlink(error) && file->is_directory(error);
    bytes += is_folder ? MeasureFiles(file->path())
                       : OccupiedBytes(file->path().c_str());
  }
  return bytes;
}

DiskMeter::DiskMeter(std::string path, uint64_t limit_bytes)
    : path_(std::move(path)), limit_bytes_(limit_bytes) {
  Update(/*reserved=*/0);
}

// A file system that reports no size counts as unlimited.
DiskMeter::Reading DiskMeter::Read() const {
  uint64_t total = DiskSpace::kUnlimited;
  DiskSpace space;
  struct statvfs disk = {};
  if (statvfs(path_.c_str(), &disk) == 0 && disk.f_blocks != 0) {
    total = uint64_t{disk.f_blocks} * disk.f_frsize;
    space = {uint64_t{disk.f_bavail} * disk.f_frsize, DiskMarks::For(total)};
  }
  const uint64_t used = used_bytes_;
  const auto narrow_to = [&](uint64_t bound) {
    if (bound == 0) return;
    total = std::min(total, bound);
    space = {std::min(space.free, bound - std::min(bound, used)),
             DiskMarks::For(total)};
  };
  Reading reading;
  reading.shown_free = space.free;
  narrow_to(limit_bytes_);
  reading.allowed = space;
  narrow_to(quota_bytes_);
  reading.expected = space;
  // The reserve keeps its size under a quota.
  reading.expected.marks.reserve = reading.allowed.marks.reserve;
  return reading;
}

void DiskMeter::Update(uint64_t reserved) {
  if (limit_bytes_ == 0 && !knows_quota()) return;
  const auto exceeds_quota = [&, quota = quota_bytes_.load()] {
    return quota != 0 &&
           file_bytes_ + reserved > quota + quota / kQuotaErrorDivisor;
  };
  const absl::Duration now = SteadyClock().Now();
  if (now >= measure_at_ || exceeds_quota()) {
    file_bytes_ = MeasureFiles(path_);
    measure_at_ = now + kMeasurePeriodPerCost * (SteadyClock().Now() - now);
  }
  used_bytes_ = file_bytes_ + reserved;
  if (exceeds_quota()) quota_bytes_ = 0;
}

void DiskMeter::NoteQuotaReached(uint64_t reserved) {
  file_bytes_ = MeasureFiles(path_);
  used_bytes_ = file_bytes_ + reserved;
  quota_bytes_ = file_bytes_ + reserved;
}

}  // namespace paramo
