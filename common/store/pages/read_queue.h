// Reads from files with many reads in flight on one thread.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>

#include "absl/status/statusor.h"

namespace paramo {

// The unit in which disks and the page cache read.
inline constexpr size_t kDiskBlockBytes = 4096;
inline constexpr size_t kReadsInFlightMax = 128;

constexpr uint64_t RoundUpToDiskBlock(uint64_t bytes) {
  return (bytes + kDiskBlockBytes - 1) / kDiskBlockBytes * kDiskBlockBytes;
}

struct FileRead {
  int fd = -1;
  uint64_t offset = 0;
  std::span<char> buffer;
  size_t bytes_read = 0;  // short at the end of the file, or after an error
};

// Threads: one at a time.
class ReadQueue {
 public:
  virtual ~ReadQueue() = default;

  // Starts up to kReadsInFlightMax reads. Wait must follow, with the same ones.
  virtual void Start(std::span<FileRead> reads) = 0;
  virtual void Wait(std::span<FileRead> reads) = 0;
};

// Reads through the page cache, on any file system.
std::unique_ptr<ReadQueue> MakeCachedReadQueue();

// For files opened with O_DIRECT: offsets, sizes and addresses are multiples of
// kDiskBlockBytes. It uses Linux AIO, because container runtimes block io_uring
// by default.
// Errors: the kernel does not allow AIO, or fs.aio-max-nr is reached
absl::StatusOr<std::unique_ptr<ReadQueue>> MakeDirectReadQueue();

}  // namespace paramo
