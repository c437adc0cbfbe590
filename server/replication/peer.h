// What a primary knows of one follower, within its term.
#pragma once

#include <algorithm>
#include <cstdint>
#include <deque>
#include <optional>

#include "absl/time/time.h"
#include "common/base/ids.h"
#include "common/base/limits.h"
#include "server/replication/config.h"

namespace paramo {

//   1 ...  have | on the way ... next - 1 | next ... last
//
// Invariants
//   1. The follower has every record up to `have`, equal to ours, at its
//      durability, and keeps it as long as its incarnation lasts and the
//      configurations after `epoch` name it (rule 3.17).
//   2. Who is `required` stays so until a newer configuration says whether it
//      is in sync, unless nobody was asked to make it so.
struct Peer {
  enum class Source {
    kMemory,      // records come from the tail
    kLog,         // a read is under way
    kCheckpoint,  // the log does not reach back; the shard sends its state
  };
  struct InFlight {
    Lsn last;
    size_t bytes;
  };

  ReplicaId id;
  bool member = false;    // in in_sync
  bool required = false;  // its acknowledgements are needed
  bool asked = false;     // to join, in this epoch
  bool leaving = false;   // to be removed: the coordinator is asked
  bool ready = false;     // its state is whole
  bool owes = false;      // a response to the last heartbeat
  bool copied = false;    // a checkpoint was sent

  Epoch epoch = 0;  // the newest that it has acknowledged in
  Lsn have = 0;
  Lsn next = 0;         // to send
  Lsn resend_from = 0;  // where it last asked us to begin
  Lsn join_at = 0;      // the end of the log when it became required
  Lsn told_commit = 0;
  Lsn known_commit = 0;        // as its last acknowledgement reported
  Lsn commit_limit = ~Lsn{0};  // applies while a learner paces the primary
  Source source = Source::kMemory;
  std::deque<InFlight> in_flight;
  size_t in_flight_bytes = 0;
  // Rule 3.16. The window shrinks at a loss and grows by what is acknowledged.
  size_t window_bytes = kPeerWindowBytes;
  uint32_t attempt = 1;              // see PeerMessage::attempt
  Lsn sent_up_to = 0;                // records up to here count as resent
  std::optional<uint32_t> sent_crc;  // of next - 1, if this attempt sent it
  bool was_told_end = false;  // by a heartbeat that skipped unsent records
  // Rule 3.15: the bytes of records that a learner may be sent, and whether a
  // lack of them shortened or held back its last batch.
  int64_t credit = 0;
  bool throttled = false;

  absl::Duration sent_at;       // anything
  absl::Duration resend_pause;  // before resend_from is sent once more
  absl::Duration rewound_at = -absl::InfiniteDuration();
  absl::Duration seeded_at = -absl::InfiniteDuration();
  absl::Duration asked_at = -absl::InfiniteDuration();
  absl::Duration silence;  // time we were awake for and heard nothing
  absl::Duration stall;    // likewise, with records outstanding
  absl::Duration chase;    // likewise, since it was added or got a checkpoint
  // Time on a congested link, which `silence` and `stall` leave out.
  absl::Duration queued;

  void Acknowledge(Lsn lsn) {
    have = lsn;
    while (!in_flight.empty() && in_flight.front().last <= lsn) {
      in_flight_bytes -= in_flight.front().bytes;
      window_bytes =
          std::min(window_bytes + in_flight.front().bytes, kPeerWindowBytes);
      in_flight.pop_front();
    }
  }
  // Whether no commit waits for it, so that the rebuild limit applies.
  bool learns() const { return !member && !required; }
  // A record of `bytes` was appended, which an in-sync replica would get too.
  void Earn(size_t bytes) {
    if (!learns() || source == Source::kCheckpoint) return;
    credit = std::min(credit, int64_t{kPeerWindowBytes}) +
             static_cast<int64_t>(bytes);
  }
  void SendFrom(Lsn lsn) {
    next = lsn;
    in_flight.clear();
    in_flight_bytes = 0;
    sent_crc.reset();
    BeginAttempt();
  }
  // Requests to rewind that respond to earlier messages no longer count.
  void BeginAttempt() {
    attempt = std::max(attempt + 1, uint32_t{1});
    was_told_end = false;
  }
};

}  // namespace paramo
