// Memory with a file behind it, for the contributions to open rounds: the
// kernel writes pages of it to the disk when others need the memory.
//
//   <data directory>/rounds
//
//   | chunk | chunk | chunk |     64 MiB each, filled one after the other, and
//                                 again once nothing in it is held any more
//
// The file has no name while it is in use, so nothing of it outlives the
// process.
#pragma once

#include <sys/uio.h>

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "absl/base/thread_annotations.h"
#include "absl/status/statusor.h"
#include "absl/types/span.h"
#include "common/base/mutex.h"

namespace paramo {

// Owned by the server; outlives what it gave. Threads: any.
class RoundFile {
 public:
  static constexpr size_t kChunkBytes = size_t{64} << 20;

  // `bytes_max`: of the file, in whole chunks. It takes less where the disk
  // would be left with less than it takes.
  // Errors: of the disk
  static absl::StatusOr<std::unique_ptr<RoundFile>> Open(
      const std::string& data_dir, uint64_t bytes_max);
  ~RoundFile();
  RoundFile(const RoundFile&) = delete;
  RoundFile& operator=(const RoundFile&) = delete;

  // `bytes` of memory, kChunkBytes at most, aligned to 8. Null: there is no
  // room. May wait for the disk, as may reading it.
  std::shared_ptr<uint8_t[]> Allocate(size_t bytes);

  // Fills allocated memory from `at` with `pieces`. Returns false if the disk
  // refuses, as a full btrfs does although the space is allocated. Writing to
  // the memory directly would then end the process with SIGBUS.
  bool Write(const uint8_t* at, absl::Span<const iovec> pieces) const;

  // Whether Allocate would find room, if nobody else asked meanwhile. Grows
  // the file if necessary, because only an allocation shows a quota.
  bool HasRoom(size_t bytes);

 private:
  RoundFile(int fd, uint8_t* memory, size_t chunks_max)
      : fd_(fd), memory_(memory), chunks_max_(chunks_max) {}
  size_t FreeChunk() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool NextChunk() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool MayGrow() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool Grow() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Release(size_t chunk);

  const int fd_;
  uint8_t* const memory_;  // [chunks_max_ * kChunkBytes], as far as held_ goes
  const size_t chunks_max_;

  Mutex mu_;
  // Of each chunk that the file has, how many allocations are held.
  std::vector<size_t> held_ ABSL_GUARDED_BY(mu_);
  size_t chunk_ ABSL_GUARDED_BY(mu_) = 0;           // the one being filled
  size_t used_ ABSL_GUARDED_BY(mu_) = kChunkBytes;  // bytes of it
};

}  // namespace paramo
