// The cutter thread: takes away segments that are needed no more. Some are
// kept, for new ones to be written over them; to delete one can take 0.3 s (a
// file system that tells its disk what is free), and nobody may wait for that.
#include <algorithm>

#include "absl/time/time.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "server/log/log.h"

namespace paramo {
namespace {

constexpr absl::Duration kLookAgain = absl::Milliseconds(10);

}  // namespace

void Log::RunCutter() {
  while (std::optional<SegmentName> name = NextToCut()) {
    const std::optional<size_t> spare = WantedSpare();
    absl::Status removed = mark_.SetOldest(name->number + 1);
    if (removed.ok()) {
      FaultPoint("server.log_cut.marked");
      removed =
          spare ? disk_.Rename(options_.path, name->Format(), SpareName(*spare))
                : disk_.Remove(options_.path, name->Format());
    }
    // Durable before the next one goes, so that a crash leaves no gap.
    if (removed.ok()) removed = disk_.SyncDirectory(options_.path);
    std::shared_ptr<LogFile> file;  // outlives the lock
    if (removed.ok()) {
      MutexLock lock(mu_);
      file = index_.DropOldest();
      if (spare) spares_[*spare] = std::move(file);
      // Who lets go of a file last waits until the disk has freed it. That is
      // neither to be a reader nor the syncer, for which a new segment waits.
      while (file != nullptr && file.use_count() > 1) {
        synced_.WaitFor(mu_, kLookAgain);
      }
    } else {
      MutexLock lock(mu_);
      cut_wanted_ = false;  // tried again after the next release
      LogWarning("an old segment of the log stays: %s", ToString(removed));
    }
    // The disk may have filled up since WantedSpare.
    if (spare && !KeepsSpares()) DeleteSpares();
  }
}

void Log::SetDiskFull(bool full) {
  {
    MutexLock lock(mu_);
    disk_full_ = full;
    work_.NotifyOne();
  }
  if (full) DeleteSpares();
}

void Log::SetShortOfSpace(bool is_short) {
  {
    MutexLock lock(mu_);
    short_of_space_ = is_short;
  }
  if (is_short) DeleteSpares();
}

bool Log::KeepsSpares() const {
  MutexLock lock(mu_);
  return !disk_full_ && !short_of_space_ && !purging_ && out_of_space_.ok();
}

// A slot is emptied after its file is removed, because the cutter may rename a
// segment to the name of any empty slot.
void Log::DeleteSpares() {
  // Closing the files frees their space, which is slow: after the locks.
  std::array<std::shared_ptr<LogFile>, kLogSpares> files;
  MutexLock deleting(spares_mu_);
  for (size_t i = 0; i < kLogSpares; ++i) {
    {
      MutexLock lock(mu_);
      if (spares_[i] == nullptr) continue;
    }
    // A failed roll may have used up the file.
    const absl::Status removed = disk_.Remove(options_.path, SpareName(i));
    if (!removed.ok() && !absl::IsNotFound(removed)) {
      LogWarning("cannot delete a spare log segment: %s", ToString(removed));
    }
    MutexLock lock(mu_);
    files[i] = std::move(spares_[i]);
  }
}

// Where a segment ends that is written over another one, only the buffer tells
// after a kill.
std::optional<size_t> Log::WantedSpare() const {
  if (!KeepsSpares()) return std::nullopt;
  MutexLock lock(mu_);
  const auto free = std::find(spares_.begin(), spares_.end(), nullptr);
  if (buffer_ == nullptr || free == spares_.end()) return std::nullopt;
  return free - spares_.begin();
}

// The oldest segment, as soon as nothing in it is needed; none at the end.
std::optional<SegmentName> Log::NextToCut() {
  MutexLock lock(mu_);
  while (true) {
    std::optional<SegmentName> name;
    if (cut_wanted_) name = Unneeded();
    // A test that finishes the log also waits for the writer.
    const bool writing = IsFaultPointHeld("server.log_cut.turn") &&
                         (batch_ != nullptr || writing_bytes_ > 0);
    const bool paused = (name.has_value() || writing) &&
                        IsFaultPointHeld("server.log_cut.step");
    if (name.has_value() && !paused) return name;
    cut_wanted_ = name.has_value();
    if (cutter_ends_) return std::nullopt;
    if (FaultPointsAreOn()) {
      cutter_work_.WaitFor(mu_, kFaultPollPeriod);
    } else {
      cutter_work_.Wait(mu_);
    }
  }
}

void Log::EndCutter() {
  {
    MutexLock lock(mu_);
    cutter_ends_ = true;
    cutter_work_.NotifyOne();
  }
  if (cutter_.joinable()) cutter_.join();
}

}  // namespace paramo
