// What `paramo bench large` measures outside of its client: the memory and
// disk use of a server, and the rate of the disk itself.
#pragma once

#include <sys/types.h>

#include <cstdint>
#include <string>

#include "absl/status/statusor.h"

namespace paramo::bench::large {

// The peak resident memory since the process started, or since ResetPeak.
// 0 if the process has ended.
double PeakResidentBytes(pid_t pid);
absl::Status ResetPeak(pid_t pid);

// The bytes that the process has sent to storage. 0 if it has ended.
double WrittenBytes(pid_t pid);

// Allocated bytes of a data directory.
struct DiskUse {
  double log = 0;
  double other = 0;  // includes unlinked files that the server holds open
};
DiskUse MeasureDiskUse(const std::string& data_dir, pid_t server);

// Sequential rates in bytes per second.
struct DiskRates {
  double write = 0;  // includes the final sync
  double read = 0;   // after the file was dropped from the page cache
};
// Writes, reads and deletes a file of about `bytes` in `directory`.
absl::StatusOr<DiskRates> MeasureDiskRates(const std::string& directory,
                                           uint64_t bytes);

}  // namespace paramo::bench::large
