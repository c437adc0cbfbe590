// Numbered byte strings in bounded memory, with an index of 2.3 bytes for each.
#pragma once

#include <array>
#include <atomic>
#include <cstdint>
#include <deque>
#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "worker/data/spill_buffer.h"

namespace paramo {

// A reader gets only the start of a record, so a record must imply its length.
// Threads: any, but none during Append.
class RecordFile {
 public:
  // More bytes than this go to a temporary file.
  static constexpr size_t kMemoryBytes = size_t{16} << 20;

  // Valid until the next Append.
  struct Records {
    std::vector<const char*> starts;
    std::deque<std::string> copies;  // of what is not in memory or mapped
  };

  explicit RecordFile(const std::string& directory)
      : index_(directory, kMemoryBytes / 4), data_(directory, kMemoryBytes) {}

  // Errors: RESOURCE_EXHAUSTED from 128 MiB on; those of the file system.
  absl::Status Append(absl::string_view record);

  // `numbers` are below size(). Errors: those of the file system.
  absl::Status Find(std::span<const uint64_t> numbers, Records& out) const;

  uint64_t size() const { return size_; }
  uint64_t bytes() const { return index_.size() + data_.size(); }

 private:
  static constexpr size_t kGroupRecords = 28;  // a Group fills a cache line
  struct Group {
    uint64_t offset = 0;  // of the first record
    std::array<uint16_t, kGroupRecords> lengths = {};
  };
  struct Extent {
    uint64_t offset = 0;
    uint64_t bytes = 0;
  };

  absl::StatusOr<std::vector<Extent>> Locate(
      std::span<const uint64_t> numbers) const;

  SpillBuffer index_;  // the full groups
  Group last_group_;
  SpillBuffer data_;
  uint64_t size_ = 0;
  mutable std::atomic<uint64_t> reads_ = 0;  // a counter that orders no data
};

}  // namespace paramo
