// Collects the evidence about the end of a log, and applies JudgeTail to it.
#pragma once

#include <cstdint>
#include <optional>

#include "absl/strings/string_view.h"
#include "server/log/buffer.h"
#include "server/log/disk.h"
#include "server/log/options.h"
#include "server/log/scan.h"
#include "server/log/segment.h"
#include "server/log/tail_verdict.h"

namespace paramo {

struct LogTail {
  TailVerdict verdict;
  std::optional<SegmentHeader> header;  // of the newest segment, if intact
  uint64_t end = kNoEnd;       // of the newest segment, if that is known
  absl::string_view leftover;  // the records after `end`; owned by the buffer
  bool sync_failed = false;
};

// Changes no file, and leaves errors to the scan that follows. `buffer` may be
// null.
LogTail ExamineTail(const LogOptions& options, LogDisk& disk,
                    const SegmentName& newest, LogBuffer* buffer);

}  // namespace paramo
