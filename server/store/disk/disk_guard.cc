#include "server/store/disk/disk_guard.h"

#include <fcntl.h>
#include <pthread.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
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

// A deleted key takes 8 bytes in the log and 20 as a tombstone: 28 / 8 < 4.
constexpr uint64_t kDiskBytesPerKeyByte = 4;
constexpr uint64_t kDeleteHeaderBytes = 256;  // of its record and its batch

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
  marks.quota = marks.reserve + std::min(marks.low, marks.reserve / 2);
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
  const Space space = guard->Measure();
  if (space.free < space.marks.reserve + space.marks.low ||
      !guard->reserve_.GrowTo(space.marks.reserve)) {
    guard->BecomeFull(guard->Measure());
  }
  guard->Refresh();
  guard->thread_ = std::thread([self = guard.get()] { self->Run(); });
  return guard;
}

DiskGuard::DiskGuard(DiskGuardOptions options, int directory)
    : options_(std::move(options)),
      directory_(directory),
      reserve_(options_.path) {}

DiskGuard::~DiskGuard() {
  Stop();
  close(directory_);
}

void DiskGuard::Stop() {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    wake_.NotifyOne();
  }
  if (thread_.joinable()) thread_.join();
  reserve_.ShrinkTo(0);
}

absl::Status DiskGuard::Check() const {
  if (!full()) return absl::OkStatus();
  const bool has_quota = withheld_bytes_.load(std::memory_order_relaxed) > 0;
  return absl::ResourceExhaustedError(absl::StrFormat(
      "the disk is full: data directory %s has %.1f MiB free%s; drop a table, "
      "delete rows or other files, or %s; pushes resume at %.1f MiB",
      Printable(options_.path), InMiB(free_bytes()),
      has_quota ? " although its disk has more (check quotas and inodes)" : "",
      has_quota ? "raise the quota" : "enlarge the disk",
      InMiB(resume_bytes_.load(std::memory_order_relaxed))));
}

bool DiskGuard::MayWrite(uint64_t bytes) const {
  const Space space = Measure();
  const bool lends = full() && dropped_.load(std::memory_order_relaxed);
  const uint64_t kept = lends ? space.marks.control / 2 : space.marks.control;
  return space.Leaves(kept, bytes);
}

bool DiskGuard::MayMerge(uint64_t bytes) const {
  const Space space = Measure();
  const DiskMarks& marks = space.marks;
  return space.Leaves(
      full() ? marks.control / 2 : std::max(marks.low, marks.control), bytes);
}

bool DiskGuard::MayCopy(uint64_t bytes) const {
  const Space space = Measure();
  return space.Leaves(space.marks.high, bytes);
}

bool DiskGuard::AdmitDelete(uint64_t key_bytes) {
  const uint64_t bytes = kDiskBytesPerKeyByte * key_bytes + kDeleteHeaderBytes;
  uint64_t before = delete_bytes_.load(std::memory_order_relaxed);
  while (MayWrite(before + bytes)) {
    if (delete_bytes_.compare_exchange_strong(before, before + bytes,
                                              std::memory_order_relaxed)) {
      return true;
    }
  }
  return false;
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
  Space space = {.shown_free = std::numeric_limits<int64_t>::max(),
                 .marks = {}};
  if (fstatvfs(directory_, &disk) == 0 && disk.f_blocks != 0) {
    space.shown_free = uint64_t{disk.f_bavail} * disk.f_frsize;
    space.marks = DiskMarks::For(uint64_t{disk.f_blocks} * disk.f_frsize);
  }
  const uint64_t withheld = withheld_bytes_.load(std::memory_order_relaxed);
  space.free = space.shown_free - std::min(space.shown_free, withheld);
  return space;
}

// Measures, and publishes the result.
DiskGuard::Space DiskGuard::Refresh() {
  const Space space = Measure();
  const DiskMarks& marks = space.marks;
  free_bytes_.store(space.free, std::memory_order_relaxed);
  resume_bytes_.store(
      space.free < space.shown_free ? marks.quota : marks.reserve + marks.high,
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
    if (reported || space.free < space.marks.low) BecomeFull(space);
    return;
  }
  if (polls_to_release_ > 0 && --polls_to_release_ == 0) reserve_.ShrinkTo(0);
  polls_to_resume_ = reported ? kHoldPolls : std::max(polls_to_resume_ - 1, 0);
  if (--polls_to_admit_ <= 0) {
    delete_bytes_.store(0, std::memory_order_relaxed);
    polls_to_admit_ = kHoldPolls;
  }
  if (--polls_to_probe_ <= 0) TryResume(Measure());
}

// Releases half of the reserve now and the rest later: another process that is
// filling the disk takes all that is released before its own write fails.
void DiskGuard::BecomeFull(const Space& space) {
  dropped_.store(false, std::memory_order_relaxed);
  // A write failed although the disk shows room, so none of that is ours.
  if (space.shown_free >= space.marks.reserve + space.marks.high) {
    withheld_bytes_.store(space.shown_free, std::memory_order_relaxed);
  }
  reserve_.ShrinkTo(space.marks.reserve / 2);
  polls_to_release_ = kHoldPolls;
  polls_to_resume_ = kHoldPolls;
  polls_to_probe_ = kHoldPolls;
  Refresh();
  full_.store(true, std::memory_order_relaxed);
  LogWarning("refusing pushes: %s", Check().message());
  if (options_.on_change) options_.on_change(true);
}

void DiskGuard::TryResume(const Space& space) {
  const DiskMarks& marks = space.marks;
  if (space.shown_free < marks.reserve + marks.high) {
    return withheld_bytes_.store(0, std::memory_order_relaxed);
  }
  const auto began = std::chrono::steady_clock::now();
  const bool has_room = reserve_.GrowTo(marks.quota);
  withheld_bytes_.store(has_room ? 0 : space.shown_free - reserve_.bytes(),
                        std::memory_order_relaxed);
  if (!has_room || polls_to_resume_ > 0) {
    reserve_.ShrinkTo(0);
    // Other writes may fail during a probe, so it gets a fifth of the time.
    const auto took =
        absl::FromChrono(std::chrono::steady_clock::now() - began);
    polls_to_probe_ = std::max<int64_t>(kHoldPolls, 4 * took / kFastPoll);
    return;
  }
  reserve_.ShrinkTo(marks.reserve);
  Refresh();
  full_.store(false, std::memory_order_relaxed);
  LogInfo("accepting pushes again: data directory %s has %.1f MiB free",
          options_.path, InMiB(space.shown_free));
  if (options_.on_change) options_.on_change(false);
}

}  // namespace paramo
