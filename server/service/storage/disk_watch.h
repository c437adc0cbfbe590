// Measures the share of the time in which pushes wait for the disk.
#pragma once

#include <cstdint>
#include <utility>

#include "absl/time/time.h"
#include "common/base/limits.h"
#include "server/log/log.h"
#include "server/service/storage/recent_share.h"

namespace paramo {

// Threads: Sample on one thread, and share on any.
class DiskWatch {
 public:
  // `is_paced`: pushes are slowed down, because too much log is not flushed.
  void Sample(bool is_paced, const LogStats& log, absl::Duration elapsed) {
    if (elapsed <= absl::ZeroDuration()) return;
    // The writer has one half of the buffer while pushes fill the other.
    const bool is_behind = log.buffered_bytes >= kLogKeptBytes / 2;
    waiting_.Add(is_paced || is_behind ? 1 : 0, elapsed);
    const uint64_t disk_ns = log.write_ns + log.sync_ns;
    const absl::Duration in_disk =
        absl::Nanoseconds(disk_ns - std::exchange(disk_ns_, disk_ns));
    in_disk_.Add(absl::FDivDuration(in_disk, elapsed), elapsed);
  }

  // From 0 to 1. It is 0 while the disk takes the log's writes quickly, because
  // a faster disk would then not help.
  [[nodiscard]] double share() const {
    return in_disk_.value() >= kBusyShare ? waiting_.value() : 0;
  }

 private:
  static constexpr double kBusyShare = 0.5;

  uint64_t disk_ns_ = 0;
  RecentShare waiting_;
  RecentShare in_disk_;
};

}  // namespace paramo
