#include "server/store/disk_guard.h"

#include <fcntl.h>
#include <pthread.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdlib>
#include <limits>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/time/time.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo {
namespace {

constexpr uint64_t kMiB = uint64_t{1} << 20;

// With 2 GiB free, a writer of 4 GiB/s leaves 1 GiB at the next slow poll.
constexpr uint64_t kPlentyBytes = 2048 * kMiB;
constexpr absl::Duration kSlowPoll = absl::Milliseconds(250);
constexpr absl::Duration kFastPoll = absl::Milliseconds(25);
constexpr int kHoldPolls = 20;  // 20 x 25 ms = 0.5 s

bool IsOutOfSpace(int error) { return error == ENOSPC || error == EDQUOT; }

double InMiB(uint64_t bytes) {
  return static_cast<double>(bytes) / static_cast<double>(kMiB);
}

}  // namespace

DiskMarks DiskMarks::For(uint64_t total_bytes) {
  const uint64_t share = total_bytes / 20;
  DiskMarks marks;
  // Half of the smallest reserve lets the metadata store reopen (2 MiB).
  marks.reserve =
      std::clamp(share, std::min(8 * kMiB, total_bytes / 8), 64 * kMiB);
  // The log's buffer (128 MiB by default), and as much again between two polls.
  marks.low = std::min(share, 256 * kMiB);
  marks.high = marks.low + marks.low / 2;
  marks.control = std::min(marks.reserve / 2, 8 * kMiB);
  return marks;
}

absl::StatusOr<std::unique_ptr<DiskGuard>> DiskGuard::Open(
    DiskGuardOptions options) {
  const int directory =
      open(options.path.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
  if (directory < 0) {
    const int error = errno;
    return ErrnoStatus(error, absl::StrCat("opening ", options.path));
  }
  std::unique_ptr<DiskGuard> guard(
      new DiskGuard(std::move(options), directory));
  const auto [free, marks] = guard->Measure();
  if (free < marks.reserve + marks.low || !guard->TryReserve(marks.reserve)) {
    guard->BecomeFull(marks);
  }
  guard->Refresh();
  guard->thread_ = std::thread([self = guard.get()] { self->Run(); });
  return guard;
}

DiskGuard::DiskGuard(DiskGuardOptions options, int directory)
    : options_(std::move(options)), directory_(directory) {}

DiskGuard::~DiskGuard() {
  Stop();
  if (reserve_ >= 0) close(reserve_);
  close(directory_);
}

void DiskGuard::Stop() {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    wake_.NotifyOne();
  }
  if (thread_.joinable()) thread_.join();
  ShrinkReserve(0);
}

absl::Status DiskGuard::Check() const {
  if (!full()) return absl::OkStatus();
  const uint64_t free = free_bytes();
  const uint64_t needed = resume_bytes_.load(std::memory_order_relaxed);
  return absl::ResourceExhaustedError(absl::StrFormat(
      "the disk is full: data directory %s has %.1f MiB free%s; drop a table, "
      "delete other files or enlarge the disk; pushes resume at %.1f MiB",
      Printable(options_.path), InMiB(free),
      free >= needed ? ", but a write found no space (check quotas and inodes)"
                     : "",
      InMiB(needed)));
}

bool DiskGuard::MayWrite(uint64_t bytes) const {
  const auto [free, marks] = Measure();
  const bool lends = full() && dropped_.load(std::memory_order_relaxed);
  const uint64_t kept = lends ? marks.control / 2 : marks.control;
  return free >= kept && bytes <= free - kept;
}

void DiskGuard::ReportOutOfSpace() {
  MutexLock lock(mu_);
  reported_ = true;
  // While the disk is full, polls measure time and must stay evenly spaced.
  if (!full()) wake_.NotifyOne();
}

// A file system that reports no size counts as unlimited.
DiskGuard::Space DiskGuard::Measure() const {
  struct statvfs disk = {};
  if (fstatvfs(directory_, &disk) != 0 || disk.f_blocks == 0) {
    return {std::numeric_limits<int64_t>::max(), DiskMarks()};
  }
  return {uint64_t{disk.f_bavail} * disk.f_frsize,
          DiskMarks::For(uint64_t{disk.f_blocks} * disk.f_frsize)};
}

// Measures, and publishes the result.
DiskGuard::Space DiskGuard::Refresh() {
  const Space space = Measure();
  free_bytes_.store(space.free, std::memory_order_relaxed);
  resume_bytes_.store(space.marks.reserve + space.marks.high,
                      std::memory_order_relaxed);
  return space;
}

void DiskGuard::Run() {
  pthread_setname_np(pthread_self(), "disk-guard");
  for (;;) {
    bool reported = false;
    {
      MutexLock lock(mu_);
      const bool plenty = !full() && free_bytes() >= kPlentyBytes;
      if (!stopping_ && (full() || !reported_)) {
        wake_.WaitFor(mu_, plenty ? kSlowPoll : kFastPoll);
      }
      if (stopping_) return;
      reported = std::exchange(reported_, false);
    }
    Poll(reported);
  }
}

void DiskGuard::Poll(bool reported) {
  const Space space = Refresh();
  if (!full()) {
    if (reported || space.free < space.marks.low) BecomeFull(space.marks);
    return;
  }
  if (polls_to_release_ > 0 && --polls_to_release_ == 0) ShrinkReserve(0);
  if (reported) {
    polls_to_resume_ = kHoldPolls;
  } else if (polls_to_resume_ > 0) {
    --polls_to_resume_;
  } else {
    TryResume(space);
  }
}

// Releases half of the reserve now and the rest later: another process that is
// filling the disk takes all that is released before its own write fails.
void DiskGuard::BecomeFull(const DiskMarks& marks) {
  dropped_.store(false, std::memory_order_relaxed);
  ShrinkReserve(marks.reserve / 2);
  polls_to_release_ = kHoldPolls;
  polls_to_resume_ = kHoldPolls;
  Refresh();
  full_.store(true, std::memory_order_relaxed);
  LogWarning("refusing pushes: %s", Check().message());
  if (options_.on_change) options_.on_change(true);
}

void DiskGuard::TryResume(const Space& space) {
  const DiskMarks& marks = space.marks;
  if (space.free < marks.reserve + marks.high) return;
  // The free space does not show a quota, but an allocation does.
  if (!TryReserve(marks.reserve + marks.low)) {
    polls_to_resume_ = kHoldPolls;
    return;
  }
  ShrinkReserve(marks.reserve);
  Refresh();
  full_.store(false, std::memory_order_relaxed);
  LogInfo("accepting pushes again: data directory %s has %.1f MiB free",
          options_.path, InMiB(space.free));
  if (options_.on_change) options_.on_change(false);
}

// Returns false only for lack of space. After any other error, such as a file
// system without fallocate, the guard works without a reserve.
bool DiskGuard::TryReserve(uint64_t bytes) {
  if (reserve_ < 0) {
    std::string path = absl::StrCat(options_.path, "/reserve-XXXXXX");
    reserve_ = mkostemp(path.data(), O_CLOEXEC);
    if (reserve_ < 0) return !IsOutOfSpace(errno);
    unlink(path.c_str());
  }
  reserved_bytes_ = bytes;  // a failed call may allocate a part
  int error = EINTR;
  while (error == EINTR) {
    const auto length = static_cast<off_t>(bytes);
    error = fallocate(reserve_, /*mode=*/0, 0, length) == 0 ? 0 : errno;
  }
  if (error != 0) ShrinkReserve(0);
  return !IsOutOfSpace(error);
}

void DiskGuard::ShrinkReserve(uint64_t bytes) {
  if (bytes >= reserved_bytes_) return;
  reserved_bytes_ = bytes;
  if (bytes > 0 && ftruncate(reserve_, static_cast<off_t>(bytes)) == 0) return;
  // Closing an unlinked file frees it and cannot fail for lack of space.
  close(std::exchange(reserve_, -1));
  reserved_bytes_ = 0;
}

}  // namespace paramo
