// All that the log asks of a disk, so that tests and the simulator can lose
// pages, tear writes and fail syncs. Names are relative to a directory.
#pragma once

#include <sys/uio.h>

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "absl/types/span.h"

namespace paramo {

// What goes to a disk past the kernel's cache begins and ends at multiples of
// it, in memory as in the file.
inline constexpr size_t kLogPageBytes = 4096;

// RESOURCE_EXHAUSTED from an operation that found no space or quota and may be
// repeated. A failed sync is never such an error, whatever its cause.
absl::Status DiskFullError(absl::string_view message);
bool IsDiskFull(const absl::Status& status);

// A file that is written from front to back. One thread appends, one syncs, any
// read, all meanwhile. Closed by its destructor; what is open stays readable
// after a Remove.
class LogFile {
 public:
  virtual ~LogFile() = default;
  // The pieces, in order, behind what was appended before. After an error a
  // prefix may be there. After IsDiskFull, a call with the same pieces writes
  // the rest; nothing else may be appended until one succeeds.
  virtual absl::Status Append(absl::Span<const iovec> pieces) = 0;
  // Returns when every byte appended before, and the size, survive a power
  // loss.
  virtual absl::Status Sync() = 0;
  // DATA_LOSS when the file ends before `offset + size`.
  virtual absl::Status Read(uint64_t offset, size_t size, void* out) const = 0;
};

// All of a file's bytes, for as long as `owner` lives.
struct LogFileBytes {
  absl::Span<const uint8_t> bytes;
  std::shared_ptr<const void> owner;
};

// A file's bytes, to be written to where they lie, for as long as `owner`
// lives.
struct LogMemory {
  absl::Span<uint8_t> bytes;
  std::shared_ptr<void> owner;
};

// Any thread.
class LogDisk {
 public:
  virtual ~LogDisk() = default;
  virtual absl::Status MakeDirectory(const std::string& dir) = 0;
  virtual absl::StatusOr<std::vector<std::string>> List(
      const std::string& dir) = 0;
  // ALREADY_EXISTS when it does.
  virtual absl::StatusOr<std::unique_ptr<LogFile>> Create(
      const std::string& dir, const std::string& name) = 0;
  // One that is there, to be written over from its first byte on: its space on
  // the disk costs less than new space. Behind what is appended lie zeros up to
  // the end of the page, then what lay there before.
  virtual absl::StatusOr<std::unique_ptr<LogFile>> Reuse(
      const std::string& dir, const std::string& name) = 0;
  // To read and sync, not to append.
  virtual absl::StatusOr<std::unique_ptr<LogFile>> Open(
      const std::string& dir, const std::string& name) = 0;
  // Up to `bytes_max` of its bytes. DATA_LOSS when the disk cannot read them.
  virtual absl::StatusOr<LogFileBytes> Map(const std::string& dir,
                                           const std::string& name,
                                           uint64_t bytes_max) = 0;
  // A file of that size, made of zeros when there is none; one that is larger
  // stays so, for what is in it is needed. What is written to
  // its bytes outlives the process; a power loss leaves some of it. It has its
  // space on the disk. After an error what was there is as before, and what was
  // not is not.
  virtual absl::StatusOr<LogMemory> MapShared(const std::string& dir,
                                              const std::string& name,
                                              size_t size) = 0;
  // Whether overwriting a file in `dir` needs free space. On a full disk, a
  // write to the memory of MapShared then ends the process.
  virtual bool CopiesOnWrite(const std::string& /*dir*/) { return false; }
  // Whether its paths name files of the kernel, as an ExitStamp needs.
  virtual bool HasKernelFiles() const { return false; }
  virtual absl::Status Rename(const std::string& dir, const std::string& from,
                              const std::string& to) = 0;
  virtual absl::Status Remove(const std::string& dir,
                              const std::string& name) = 0;
  // Returns when creations, renames and removals in it survive a power loss.
  virtual absl::Status SyncDirectory(const std::string& dir) = 0;
};

// The operating system's. Never destroyed.
LogDisk& PosixLogDisk();

// Of the kernel that runs now; "unknown" when it does not tell.
std::string KernelBootId();

}  // namespace paramo
