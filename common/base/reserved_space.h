// Disk space that is held by an unlinked file.
#pragma once

#include <cstdint>
#include <string>
#include <utility>

#include "common/base/descriptor.h"

namespace paramo {

// Taking space is also the only portable way to learn what a quota allows,
// since statvfs does not show user and group quotas. Where fallocate is missing
// or reserves nothing, as on ZFS, the file is filled with incompressible bytes.
//
// Threads: one at a time.
class ReservedSpace {
 public:
  explicit ReservedSpace(std::string dir) : dir_(std::move(dir)) {}

  // Returns false if the disk or a quota has no room for `bytes` in all, and
  // then holds what there was. After any other error it returns true and holds
  // nothing, so that the caller continues without a reserve.
  bool GrowTo(uint64_t bytes);
  void ShrinkTo(uint64_t bytes);

  uint64_t bytes() const { return bytes_; }

 private:
  // These return 0 or an errno.
  int CreateFile();
  int Extend(uint64_t more);
  int WriteNoise(uint64_t more) const;

  const std::string dir_;
  Descriptor file_;
  uint64_t bytes_ = 0;
  bool fallocate_reserves_ = true;
};

}  // namespace paramo
