// Rows that left memory, beside the store that has them too: found by address,
// one costs a microsecond where RocksDB takes five to ten.
//
//   <data directory>/spill: records, as they are in memory, end to end
//
//   | ... newest record |  oldest record ...                     |
//                       ^ the next one is written here; behind the last byte
//                         comes the first
//
// It is a cache and nothing else. Nobody has to remove a row or to keep one:
// what is overwritten, damaged or was never written is read from the store. The
// file has no name while it is in use, so nothing of it outlives the process.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "absl/base/thread_annotations.h"
#include "absl/status/statusor.h"
#include "absl/types/span.h"
#include "common/base/limits.h"
#include "common/base/mutex.h"
#include "server/store/shard_flush.h"

namespace paramo {

// Where a record is, and 30 bits of its hash: who holds a place gets back the
// bytes that it was given for, or nothing.
class SpillPlace {
 public:
  SpillPlace() = default;  // nowhere
  SpillPlace(uint64_t offset, uint64_t hash)
      : bits_((offset / kUnit) << kLowBits | (hash & kHashMask)) {}

  bool nowhere() const { return bits_ == 0; }
  uint64_t offset() const { return (bits_ >> kLowBits) * kUnit; }
  bool Matches(uint64_t hash) const {
    return (hash & kHashMask) == (bits_ & kHashMask);
  }
  friend bool operator==(SpillPlace, SpillPlace) = default;

 private:
  static constexpr uint64_t kUnit = 4;  // records are headers and floats
  static constexpr int kLowBits = 30;
  static constexpr uint64_t kHashMask = (uint64_t{1} << kLowBits) - 1;
  static_assert(kSpillBytesMax <= kUnit << (64 - kLowBits));

  uint64_t bits_ = 0;
};

// Owned by the server. Threads: any.
class RowSpill {
 public:
  // `bytes_max`: of the file; at most kSpillBytesMax. It takes less where the
  // disk would be left with less than it takes.
  // Errors: of the disk
  static absl::StatusOr<std::unique_ptr<RowSpill>> Open(
      const std::string& data_dir, uint64_t bytes_max);
  ~RowSpill();
  RowSpill(const RowSpill&) = delete;
  RowSpill& operator=(const RowSpill&) = delete;

  // Writes the records of `flush` over the oldest ones and returns where each
  // is; nowhere when the disk does not take them. May wait for the disk.
  // Cost: 0.1 us per row of 544 bytes, 0.6 where the file grows.
  std::vector<SpillPlace> Add(const ShardFlush& flush);

  // Reads the record that Add has put at `place`, whose size is known. False:
  // it is not there any more, or (kNever) it is on the disk and not in memory.
  // Cost: 1 us when it is in memory
  enum class Wait { kNever, kForDisk };
  bool Read(SpillPlace place, Wait wait, absl::Span<uint8_t> record) const;
  // Has the disk begin with the record of that size, for a Read that follows.
  void ReadAhead(SpillPlace place, size_t bytes) const;

 private:
  RowSpill(int fd, uint64_t bytes_max) : fd_(fd), bytes_max_(bytes_max) {}
  uint64_t Reserve(uint64_t bytes);
  bool Grow() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void NoteFailure(int error_number);

  static constexpr uint64_t kBegin = 4;  // place 0 is nowhere

  const int fd_;
  const uint64_t bytes_max_;

  Mutex mu_;
  uint64_t next_ ABSL_GUARDED_BY(mu_) = kBegin;
  uint64_t end_ ABSL_GUARDED_BY(mu_) = 0;     // how far the file may be written
  bool failed_ ABSL_GUARDED_BY(mu_) = false;  // and that was logged
};

}  // namespace paramo
