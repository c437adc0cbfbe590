#include "server/log/tail_verdict.h"

namespace paramo {

TailVerdict JudgeTail(const TailEvidence& evidence) {
  using Buffer = TailEvidence::Buffer;
  using State = ExitStamp::State;
  // Some containers invent a boot id, but the power may also fail after a kill.
  if (!evidence.same_boot &&
      !(evidence.has_writers_stamp && evidence.is_verified)) {
    return {};
  }
  // The stamp that counts shares a page with the last acknowledged position.
  const State stamp =
      evidence.had_buffer ? evidence.buffer_stamp : evidence.mark_stamp;
  const bool is_behind =
      evidence.had_buffer && evidence.buffer == Buffer::kBehind;
  if (stamp == State::kPending || (stamp == State::kAbsent && is_behind)) {
    // A final mark still exposes an older copy of the log's directory.
    return {.needs_written_mark = evidence.mark_stamp == State::kSet};
  }
  const bool is_current = evidence.buffer == Buffer::kCurrent;
  return {.kept_unsynced_writes = true,
          .uses_buffer = evidence.had_buffer && is_current,
          .lacks_buffer = evidence.had_buffer && !is_current,
          .needs_written_mark = true,
          .is_final = evidence.has_writers_stamp};
}

}  // namespace paramo
