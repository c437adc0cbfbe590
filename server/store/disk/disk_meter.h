// Measures the space of a data directory. Three things bound that space: the
// file system, the operator's limit, and a quota, which statvfs does not show.
#pragma once

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <limits>
#include <string>

#include "absl/time/time.h"

namespace paramo {

// Thresholds in bytes. They scale with the file system, up to a fixed size.
struct DiskMarks {
  static DiskMarks For(uint64_t total_bytes);

  uint64_t reserve = 0;  // held while the disk is not full
  uint64_t low = 0;      // room for the pushes in flight
  uint64_t high = 0;
  uint64_t control = 0;  // left by flushes for control records and promises
  uint64_t quota = 0;    // room under a quota at which pushes resume
};

struct DiskSpace {
  static constexpr uint64_t kUnlimited = std::numeric_limits<int64_t>::max();

  bool Leaves(uint64_t kept, uint64_t written) const {
    return free >= kept && written <= free - kept;
  }

  // What incoming copies may write. The coordinator admits and cancels copies
  // by the same figure, so it keeps no copy that the server refuses.
  uint64_t CopyRoom() const { return free - std::min(free, marks.high); }

  uint64_t free = kUnlimited;
  DiskMarks marks = {};
};

// The space that the files below `path` occupy, or the file `path` itself.
// Cost: one system call for each file.
uint64_t MeasureFiles(const std::string& path);

// Threads: any for Read, and one at a time for the other methods.
class DiskMeter {
 public:
  struct Reading {
    uint64_t shown_free = DiskSpace::kUnlimited;  // by statvfs
    DiskSpace allowed;                            // also within the limit
    DiskSpace expected;  // also within the quota, as far as that is known
  };

  // A `limit_bytes` of 0 means no limit.
  DiskMeter(std::string path, uint64_t limit_bytes);

  // Cost: one system call.
  Reading Read() const;

  // Measures the directory's files if a limit or a quota applies, but for at
  // most a twentieth of the time. `reserved` is held by an unlinked file.
  void Update(uint64_t reserved);
  // The quota allows no more than the files and `reserved`.
  void NoteQuotaReached(uint64_t reserved);
  bool knows_quota() const { return quota_bytes_ != 0; }

 private:
  const std::string path_;
  const uint64_t limit_bytes_;
  uint64_t file_bytes_ = 0;
  absl::Duration measure_at_ = -absl::InfiniteDuration();

  // They order no other memory.
  std::atomic<uint64_t> used_bytes_ = 0;
  std::atomic<uint64_t> quota_bytes_ = 0;  // 0: none is known
};

}  // namespace paramo
