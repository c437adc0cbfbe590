// Creates the file of a segment.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "server/log/disk.h"
#include "server/log/options.h"
#include "server/log/segment.h"

namespace paramo {

struct NewSegment {
  SegmentName name;
  bool has_buffer = false;
  absl::string_view records = {};    // the first batch, unless empty
  std::optional<size_t> spare = {};  // the file to write over
};

struct WritableSegment {
  uint64_t number = 0;
  uint64_t first_position = 0;
  uint32_t header_crc = 0;
  std::shared_ptr<LogFile> file;  // shared with the index, for readers
};

// The file gets its name only after a sync, so a named segment is whole. The
// name is durable on return.
// Errors: of the disk
absl::StatusOr<WritableSegment> CreateSegment(const LogOptions& options,
                                              LogDisk& disk,
                                              const NewSegment& segment);

}  // namespace paramo
