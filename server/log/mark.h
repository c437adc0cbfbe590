// A small file outside the log's directory that says which segments the log
// must have and how far they reach. A log cannot show by itself that its last
// or first files are gone. See docs/formats/data_dir.md.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>

#include "absl/status/status.h"
#include "common/base/descriptor.h"
#include "common/base/mutex.h"

namespace paramo {

struct LogExtent {
  uint64_t cluster_id = 0;
  uint32_t server_id = 0;
  uint32_t newest_crc = 0;  // of the newest segment's header
  uint64_t oldest = 0;      // segment numbers
  uint64_t newest = 0;
  uint64_t written = 0;  // positions
  uint64_t durable = 0;
};

// Invariants
//   1. The mark never asks for more than an intact log has. Its end follows the
//      log's, and its beginning is durable before a segment is deleted.
//   2. A missing or damaged mark asks for nothing.
//
// Owned by the log. Until Open, updates do nothing. Threads: any.
class LogMark {
 public:
  // The extent and its checksum end here, and an ExitStamp follows.
  static constexpr size_t kStampOffset = 56;

  // Returns nullopt if the file is missing or damaged.
  static std::optional<LogExtent> Read(const std::string& path);

  // Returns the run whose extent and stamp the file has, or 0.
  static uint64_t ReadRun(const std::string& path);

  // Creates the file if needed, and sets it to `extent` and `run` durably.
  // Errors: of the disk
  absl::Status Open(const std::string& path, const LogExtent& extent,
                    uint64_t run = 0);

  // A new segment is durable up to `position`.
  void SetNewest(uint64_t number, uint32_t header_crc, uint64_t position);
  void SetWritten(uint64_t position);
  // Also confirms the sync: one that overlaps the failure of an ext4 volume can
  // report success and lose its data, but the next write fails.
  // Errors: of writing, except for a full disk
  absl::Status SetDurable(uint64_t position);
  // Older segments may be deleted once this has succeeded.
  // Errors: of the disk
  absl::Status SetOldest(uint64_t number);

 private:
  bool Write() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  std::string path_;  // fixed by Open, as is the next
  Descriptor file_;

  Mutex mu_;
  LogExtent extent_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
