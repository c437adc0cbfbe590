// Reads, checks and syncs the files that earlier processes left in a log's
// directory, and finds where the log continues.
#pragma once

#include <cstdint>
#include <memory>

#include "absl/status/statusor.h"
#include "server/log/buffer.h"
#include "server/log/disk.h"
#include "server/log/index.h"
#include "server/log/options.h"
#include "server/log/recovery.h"

namespace paramo {

struct OpenedLog {
  std::unique_ptr<LogBuffer> buffer;  // emptied; null if there is none
  LogIndex index;
  std::unique_ptr<LogRecovery> recovery;
  // Segment numbers. Without segments, `oldest` is `newest` + 1.
  uint64_t oldest = 0;
  uint64_t newest = 0;
  uint64_t position = 0;  // where the next segment begins
};

// `options.boot_id` must be set. Errors: as for Log::Open
absl::StatusOr<OpenedLog> OpenLogFiles(const LogOptions& options,
                                       LogDisk& disk);

}  // namespace paramo
