// Decides, without I/O, what may be believed about the end of a log that is
// being opened. See docs/formats/log.md, "The end of the log".
#pragma once

#include "server/log/exit_stamp.h"

namespace paramo {

struct TailEvidence {
  // How the buffer's `written` compares with the newest segment.
  enum class Buffer {
    kUnusable,          // missing, damaged, or unverified after a reboot
    kCurrent,           // at most one batch follows, as after a kill
    kBehind,            // several batches follow
    kOfEarlierSegment,  // likewise, and it lies before the segment
  };

  // What the newest segment says of its writer.
  bool same_boot = true;
  bool had_buffer = true;

  Buffer buffer = Buffer::kCurrent;
  ExitStamp::State buffer_stamp = ExitStamp::State::kAbsent;
  ExitStamp::State mark_stamp = ExitStamp::State::kAbsent;
  // The stamp that counts is set, and names the run of the newest segment.
  bool has_writers_stamp = false;
  // Checksums show that the files reach the position beside that stamp.
  bool is_verified = false;
};

struct TailVerdict {
  // If not, the log is read as after a power loss.
  bool kept_unsynced_writes = false;
  // The buffer has the end of the newest segment, and the records after it.
  bool uses_buffer = false;
  // Records were lost with the buffer, unless the writer stopped cleanly.
  bool lacks_buffer = false;
  // The log must reach the mark's written position, not only its synced one.
  bool needs_written_mark = false;
  // The files are not from before the end of their writer.
  bool is_final = false;

  bool operator==(const TailVerdict&) const = default;
};

TailVerdict JudgeTail(const TailEvidence& evidence);

}  // namespace paramo
