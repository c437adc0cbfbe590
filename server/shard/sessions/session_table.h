// The sessions of one shard: ordering and deduplication of pushes.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <utility>
#include <vector>

#include "absl/container/btree_map.h"
#include "absl/container/flat_hash_map.h"
#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "server/shard/counters.h"
#include "server/shard/refusal.h"
#include "server/shard/section_task.h"
#include "server/shard/sessions/closed_sessions.h"
#include "server/shard/sessions/ended_sessions.h"
#include "server/shard/sessions/session.h"

namespace paramo {

namespace v1 {
class ShardState;
}

// Owns the replicated sessions and the primary's gates (session.h).
// Threads: the shard's strand.
class SessionTable {
 public:
  struct Options {
    ShardId shard = 0;
    RefuseTask refuse;
    // Sessions of active job members never expire.
    std::function<bool(SessionId)> is_member;
    // The highest session ended by an unsafe promotion; for error messages.
    std::function<SessionId()> ended_by_promotion;
  };
  SessionTable(Options options, ShardCounters& counters)
      : options_(std::move(options)), counters_(counters) {}

  // Iterates over (id, session) in order of id.
  auto begin() const { return sessions_.begin(); }
  auto end() const { return sessions_.end(); }
  size_t size() const { return sessions_.size(); }
  // A missing session with an id up to this one has expired.
  SessionId expired() const { return expired_; }
  Refusal ExpiredRefusal(SessionId session) const;
  // Null unless the session exists with the header's session epoch.
  const Session* Find(const wire::SectionHeader& header) const;

  // On the primary, before a push is appended.

  // Refuses a fenced or expired session, and a new one above the limit.
  Refusal Check(const wire::SectionHeader& header);
  // Creates the gate if needed, which fences an older session epoch.
  SessionGate& GateOf(const wire::SectionHeader& header);
  SessionGate* FindGate(SessionId session);
  // Keeps a push that arrived before an earlier sequence number.
  void Hold(SectionTask* task, SessionGate& gate, absl::Duration now);
  // The held push with the next sequence number, or null.
  SectionTask* TakeHeld(SessionGate& gate);
  void ExpireHeld(absl::Duration now);
  void RefuseAllWaiting(const Refusal& refusal);
  void DropGates() { gates_.clear(); }

  // On every replica, when a record is applied.

  // The session of a numbered push, created by its first one. Null if it was
  // fenced or expired after the append; the push then has no effect. Errors:
  // DATA_LOSS  the sequence number is not the session's next
  absl::StatusOr<Session*> Open(const wire::SectionHeader& header);
  // Marks the push as applied. Returns a retry that waits for it, or null.
  SectionTask* Settle(const wire::SectionHeader& header);
  // Removes the session and refuses its waiting pushes.
  void End(SessionId session, const Refusal& refusal);
  void EndUpTo(SessionId last);
  // Removes the sessions whose leases have ended, except members of jobs.
  bool WouldRelease(const EndedSessions& ended) const;
  void Release(const EndedSessions& ended);
  // Fences the session of a worker that the shard forgets, so that a late push
  // is not taken for the first one of a new session.
  void Retire(SessionId session);
  bool IsRetired(SessionId session) const;

  // On every replica, about once a second.

  // Makes the sessions idle that are `closed` or have not pushed for
  // `patience`, drops unused gates, and counts the memory.
  void Age(absl::Duration now, absl::Duration patience,
           const ClosedSessions& closed);

  uint64_t Checksum() const;
  void Save(v1::ShardState& state) const;
  // Replaces all sessions.
  void Restore(const v1::ShardState& state);

 private:
  void ExpireIdle();
  bool HasEnded(SessionId session, const EndedSessions& ended) const;
  void RefuseWaiting(SessionGate& gate, const Refusal& refusal);

  const Options options_;
  ShardCounters& counters_;
  // Ids grow, so its nodes are full: half the size of a hash map.
  absl::btree_map<SessionId, Session> sessions_;
  absl::flat_hash_map<SessionId, SessionGate> gates_;
  SessionId expired_ = kNoSession;
  int64_t counted_bytes_ = 0;  // its part of ShardCounters::session_bytes
};

}  // namespace paramo
