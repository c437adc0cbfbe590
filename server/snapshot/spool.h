// Temporary disk space for the old contents of rows that change while a
// snapshot is being written.
#pragma once

#include <atomic>
#include <cstdint>
#include <memory>
#include <string>
#include <utility>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/base/descriptor.h"

namespace paramo {

// An unlinked file that is never synced, so a short snapshot stays in the page
// cache. Threads: any.
class Spool {
 public:
  struct Extent {
    uint64_t offset = 0;
    uint32_t bytes = 0;
    uint32_t crc32c = 0;
  };

  static absl::StatusOr<std::unique_ptr<Spool>> Open(
      const std::string& data_dir);
  explicit Spool(Descriptor file) : file_(std::move(file)) {}

  // Errors: RESOURCE_EXHAUSTED  it would take over half of the free disk space
  absl::StatusOr<Extent> Append(absl::string_view bytes);
  // Errors: DATA_LOSS  checksum mismatch
  absl::Status Read(const Extent& extent, std::string& bytes) const;

 private:
  const Descriptor file_;
  std::atomic<uint64_t> end_{0};  // only reserves offsets
};

}  // namespace paramo
