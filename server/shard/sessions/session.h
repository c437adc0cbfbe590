// Exactly-once: what one shard remembers of one session. Two pure state
// machines, because a push is appended before it is applied:
//
//   seq:   ... 41 42 43 | 44 45 46 | 47     48 ... 78 | 79
//              answered | pending  | fresh  held      | too far ahead
//          last = 43      appended = 46     next      | beyond + kSessionWindow
//
// Session is replicated: its numbers change only by applied records, so every
// replica has the same. SessionGate is the primary's own and goes with its
// term.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <span>
#include <vector>

#include "absl/container/inlined_vector.h"
#include "absl/time/time.h"
#include "common/base/ids.h"
#include "common/base/limits.h"
#include "common/base/ring.h"
#include "common/wire/reply.h"
#include "server/shard/written_tables.h"

namespace paramo {

struct SectionTask;

// Invariants
//   1. last() only grows, by one at a time.
//   2. Answers of the last kSessionWindow numbers are remembered: a client has
//      no more in flight, so every retry finds its answer.
//   3. A session that has become idle() keeps only its numbers, and how many of
//      its last pushes were applied. Each replica decides that by its own
//      clock, because it changes no record's effect.
class Session {
 public:
  struct Answer {
    uint64_t hash_low = 0;
    uint64_t hash_high = 0;
    uint32_t code : 8 = 0;
    uint32_t outcome : 8 = 0;
    uint32_t reason : 16 = 0;
    uint32_t rows_skipped = 0;
    Lsn lsn = 0;
  };

  // It starts idle.
  explicit Session(uint32_t epoch, SeqNo last = 0, Lsn used = 0,
                   size_t applied = 0)
      : epoch_(epoch), last_(last), used_(used), applied_(applied) {}

  uint32_t epoch() const { return epoch_; }
  SeqNo last() const { return last_; }
  // Section.colour of number last().
  uint32_t colour() const { return colour_; }
  void set_colour(uint32_t colour) { colour_ = colour; }
  Lsn used() const { return used_; }  // the record of last(); 0 = never

  // The tables pushed to since it was last idle. Empty for the member of a job,
  // whose pushes count for the job.
  WrittenTables& written() { return Wake().written; }
  const WrittenTables& written() const;  // requires !idle()

  // The answer to number last() + 1.
  void Record(SeqNo seq, const Answer& answer);
  // How many of the last numbers have their answers.
  size_t answers() const { return idle() ? 0 : recent_->answers.size(); }
  const Answer& AnswerOf(SeqNo seq) const;  // one of those
  // How many numbers before those with answers are known to have been applied
  // in full. A push without a deadline may be repeated after any time.
  size_t applied() const { return applied_; }
  // The parts of a bundle in the window whose results differ from its answer.
  // Their messages are not kept.
  void RecordParts(SeqNo seq, std::span<const wire::PartReply> parts);
  std::vector<wire::PartReply> PartsOf(SeqNo seq) const;

  bool idle() const { return recent_ == nullptr; }
  // Makes the session idle once calls have found no new answer for `patience`,
  // unless a retry would have to learn of a refusal.
  void Age(absl::Duration now, absl::Duration patience);
  void MakeIdle() {
    recent_ = nullptr;
    applied_ = 0;
  }
  size_t heap_bytes() const;  // an estimate

 private:
  using Parts = std::map<SeqNo, std::vector<wire::PartReply>>;
  struct Recent {
    SeqNo first = 0;  // the number whose answer was first stored at index 0
    absl::InlinedVector<Answer, 1> answers;  // a ring of up to kSessionWindow
    std::unique_ptr<Parts> parts;            // nearly always null
    WrittenTables written;
    bool used_since_aging = true;
    absl::Duration unused_since;
  };

  Recent& Wake();

  uint32_t epoch_;
  uint32_t colour_ = 0;
  SeqNo last_;  // the newest number answered
  Lsn used_ : 56;
  uint64_t applied_ : 8;  // up to kSessionWindow
  std::unique_ptr<Recent> recent_;
};

enum class SeqVerdict {
  kFresh,      // the next number: handle it, then Append it
  kPending,    // appended, not applied: Attach to it
  kDuplicate,  // answered: give that answer again, if it is the same push
  kHold,       // numbers before it are missing: Hold it
  kGap,        // beyond the window
  kForgotten,  // answered, and the answer is no longer remembered
};

// Invariant: every number in (last of the session, appended()] is pending.
class SessionGate {
 public:
  // `last`: what the session has answered; 0 for one that is not there yet.
  SessionGate(uint32_t epoch, SeqNo last) : epoch_(epoch), appended_(last) {}

  uint32_t epoch() const { return epoch_; }
  SeqNo appended() const { return appended_; }

  // `session` null: nothing of it has been applied yet.
  SeqVerdict Check(SeqNo seq, const Session* session) const;

  // Number appended() + 1 has become a record.
  void Append(SeqNo seq);
  // A retry of a pending number, or another push under it: answered when that
  // is, since another server may take over without the one that is appended.
  // It takes the place of the one attached before, which is returned (or null):
  // a client may send many, and each is among its stream's kStreamInFlightMax.
  SectionTask* Attach(SeqNo seq, SectionTask* task);
  // The record of the oldest pending number is applied: who waits for it too,
  // or null.
  SectionTask* Settle(SeqNo seq);

  // Pushes that came too early, by number. A second copy of a held number
  // takes the place of the first, which is returned (null when there is none).
  SectionTask* Hold(SeqNo seq, SectionTask* task);
  // The held push that is next now, or null.
  SectionTask* TakeNext();
  std::map<SeqNo, SectionTask*>& held() { return held_; }

  // Everybody who waits here, held and attached; both are empty afterwards.
  std::vector<SectionTask*> TakeWaiting();

  // Whether nothing is pending or held, and nothing was appended since the last
  // call. A new gate would then behave like this one.
  bool TakeUnused();

 private:
  size_t IndexOf(SeqNo seq) const;  // within pending_

  uint32_t epoch_;
  SeqNo appended_;
  SeqNo appended_before_ = 0;  // at the last TakeUnused
  // Of the numbers up to appended_: who is attached, or null.
  Ring<SectionTask*> pending_;
  std::map<SeqNo, SectionTask*> held_;
};

}  // namespace paramo
