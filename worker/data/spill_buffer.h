// An append-only byte array that moves to a temporary file when it is large.
#pragma once

#include <cstdint>
#include <string>

#include "absl/status/status.h"
#include "common/base/descriptor.h"

namespace paramo {

// The file has no name, so it disappears even if the process is killed.
// Threads: Read from any, once appending has ended.
class SpillBuffer {
 public:
  SpillBuffer(const std::string& directory, size_t memory_bytes_max)
      : directory_(directory), memory_bytes_max_(memory_bytes_max) {}

  // Errors: those of the file system.
  absl::Status Append(const void* data, size_t bytes);
  // The range must be within size(). Errors: those of the file system.
  absl::Status Read(uint64_t offset, size_t bytes, void* out) const;

  uint64_t size() const { return file_bytes_ + tail_.size(); }

 private:
  absl::Status Flush();
  absl::Status Failure(int error) const;

  const std::string directory_;
  const size_t memory_bytes_max_;
  Descriptor file_;
  uint64_t file_bytes_ = 0;
  std::string tail_;  // follows the bytes in the file
};

}  // namespace paramo
