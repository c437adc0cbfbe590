#include "server/store/disk/disk_guard.h"

#include <fcntl.h>
#include <pthread.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/time/time.h"
#include "common/base/descriptor.h"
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

// A quota is measured exactly if it leaves less room than this.
constexpr uint64_t kQuotaProbeBytes = 512 * kMiB;

// A deleted key takes 8 bytes in the log and 20 as a tombstone: 28 / 8 < 4.
constexpr uint64_t kDiskBytesPerKeyByte = 4;
constexpr uint64_t kDeleteHeaderBytes = 256;  // of its record and its batch

double InMiB(uint64_t bytes) {
  return static_cast<double>(bytes) / static_cast<double>(kMiB);
}

}  // namespace

absl::StatusOr<std::unique_ptr<DiskGuard>> DiskGuard::Open(
    DiskGuardOptions options) {
  const Descriptor directory(
      open(options.path.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (!directory.valid()) {
    const int error = errno;
    return ErrnoStatus(error, absl::StrCat("opening ", options.path));
  }
  std::unique_ptr<DiskGuard> guard(new DiskGuard(std::move(options)));
  const DiskSpace space = guard->Measure().allowed;
  if (!space.Leaves(space.marks.low, space.marks.reserve)) {
    guard->BecomeFull(/*write_failed=*/false);
  } else if (!guard->reserve_.GrowTo(space.marks.reserve)) {
    guard->BecomeFull(/*write_failed=*/true);
  }
  guard->Refresh();
  guard->thread_ = std::thread([self = guard.get()] { self->Run(); });
  return guard;
}

DiskGuard::DiskGuard(DiskGuardOptions options)
    : options_(std::move(options)),
      meter_(options_.path, options_.limit_bytes),
      reserve_(options_.path) {}

DiskGuard::~DiskGuard() { Stop(); }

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
  const char* detail = "";
  const char* remedy = "enlarge the disk";
  if (withheld_bytes_.load(std::memory_order_relaxed) > 0) {
    detail = " although its disk has more (check quotas and inodes)";
    remedy = "raise the quota";
  } else if (at_limit_.load(std::memory_order_relaxed)) {
    detail = " within its limit";
    remedy = "raise --disk-limit";
  }
  return absl::ResourceExhaustedError(absl::StrFormat(
      "the disk is full: data directory %s has %.1f MiB free%s; drop a table, "
      "delete rows or other files, or %s; pushes resume at %.1f MiB",
      Printable(options_.path), InMiB(free_bytes()), detail, remedy,
      InMiB(resume_bytes_.load(std::memory_order_relaxed))));
}

bool DiskGuard::MayWrite(uint64_t bytes) const {
  const DiskSpace space = Measure().writable;
  const bool lends = full() && dropped_.load(std::memory_order_relaxed);
  const uint64_t kept = lends ? space.marks.control / 2 : space.marks.control;
  return space.Leaves(kept, bytes);
}

bool DiskGuard::MayMerge(uint64_t bytes) const {
  const Space space = Measure();
  if (full()) {
    return space.writable.Leaves(space.writable.marks.control / 2, bytes);
  }
  const DiskMarks& marks = space.expected.marks;
  return space.expected.Leaves(std::max(marks.low, marks.control), bytes);
}

bool DiskGuard::MayCopy(uint64_t bytes) const {
  const uint64_t room = MeasureSpace().CopyRoom();
  return room > 0 && bytes <= room;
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

DiskGuard::Space DiskGuard::Measure() const {
  const DiskMeter::Reading reading = meter_.Read();
  const uint64_t withheld = withheld_bytes_.load(std::memory_order_relaxed);
  const uint64_t free =
      reading.shown_free - std::min(reading.shown_free, withheld);
  Space space = {reading, {free, reading.allowed.marks}};
  space.expected.free = std::min(space.expected.free, free);
  return space;
}

// Measures, and publishes the result.
DiskGuard::Space DiskGuard::Refresh() {
  meter_.Update(reserve_.bytes());
  const Space space = Measure();
  const DiskMarks& marks = space.allowed.marks;
  const bool withholds = space.writable.free < space.shown_free;
  free_bytes_.store(space.expected.free, std::memory_order_relaxed);
  at_limit_.store(space.allowed.free < space.shown_free,
                  std::memory_order_relaxed);
  resume_bytes_.store(withholds ? marks.quota : marks.reserve + marks.high,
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
  const DiskSpace space = Refresh().allowed;
  if (!full()) {
    if (reported || space.free < space.marks.low) BecomeFull(reported);
    return;
  }
  if (polls_to_release_ > 0 && --polls_to_release_ == 0) reserve_.ShrinkTo(0);
  polls_to_resume_ = reported ? kHoldPolls : std::max(polls_to_resume_ - 1, 0);
  if (--polls_to_admit_ <= 0) {
    delete_bytes_.store(0, std::memory_order_relaxed);
    polls_to_admit_ = kHoldPolls;
  }
  if (--polls_to_probe_ <= 0) TryResume(Refresh());
}

// Releases half of the reserve now and the rest later: another process that is
// filling the disk takes all that is released before its own write fails.
void DiskGuard::BecomeFull(bool write_failed) {
  const Space space = Measure();
  const DiskMarks& marks = space.allowed.marks;
  dropped_.store(false, std::memory_order_relaxed);
  // A write failed although the disk shows room, so none of that is ours.
  if (write_failed && space.shown_free >= marks.reserve + marks.high) {
    meter_.NoteQuotaReached(reserve_.bytes());
    withheld_bytes_.store(space.shown_free, std::memory_order_relaxed);
  }
  reserve_.ShrinkTo(marks.reserve / 2);
  polls_to_release_ = kHoldPolls;
  polls_to_resume_ = kHoldPolls;
  polls_to_probe_ = kHoldPolls;
  Refresh();
  full_.store(true, std::memory_order_relaxed);
  LogWarning("refusing pushes: %s", Check().message());
  if (options_.on_change) options_.on_change(true);
}

void DiskGuard::TryResume(const Space& space) {
  const DiskMarks& marks = space.allowed.marks;
  if (space.allowed.free < marks.reserve + marks.high) {
    return withheld_bytes_.store(0, std::memory_order_relaxed);
  }
  const auto began = std::chrono::steady_clock::now();
  const bool has_room = Probe(marks.quota);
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
  // No push can fail now, so this is the time to see what the quota allows.
  if (meter_.knows_quota()) {
    Probe(std::min(kQuotaProbeBytes, space.allowed.free - marks.high));
  }
  reserve_.ShrinkTo(marks.reserve);
  Refresh();
  full_.store(false, std::memory_order_relaxed);
  LogInfo("accepting pushes again: data directory %s has %.1f MiB free",
          options_.path, InMiB(free_bytes()));
  if (options_.on_change) options_.on_change(false);
}

// Grows the reserve to `bytes`, and tells the meter what that shows.
bool DiskGuard::Probe(uint64_t bytes) {
  if (reserve_.GrowTo(bytes)) {
    meter_.Update(reserve_.bytes());
    return true;
  }
  // Another process may have filled the disk meanwhile.
  const Space space = Measure();
  if (space.shown_free >= space.allowed.marks.low) {
    meter_.NoteQuotaReached(reserve_.bytes());
  }
  return false;
}

}  // namespace paramo
