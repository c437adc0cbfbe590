// The positions by which replicas and the coordinator find a copy that has less
// than it acknowledged (docs/internals/replication.md, rules 3.18 to 3.20).
#pragma once

#include <compare>

#include "common/base/ids.h"

namespace paramo {
namespace v1 {
class CommitPosition;
class UncheckedTakeover;
}  // namespace v1

// A committed record that a replica has logged.
struct CommitPosition {
  HistoryId history = 0;
  Epoch epoch = 0;
  Lsn lsn = 0;
  Lsn synced_lsn = 0;  // of the last such record that the replica has synced

  friend bool operator==(const CommitPosition&,
                         const CommitPosition&) = default;
};

CommitPosition ReadCommitPosition(const v1::CommitPosition& message);
void FillCommitPosition(const CommitPosition& position,
                        v1::CommitPosition& message);

// The last record of a copy. A fence prefers the greater one.
struct CopyEnd {
  Epoch epoch = 0;
  Lsn lsn = 0;

  friend auto operator<=>(const CopyEnd&, const CopyEnd&) = default;
};

// How far one copy of a shard has come.
struct CopyPosition {
  CommitPosition committed;
  Epoch last_epoch = 0;  // of the last record, which may be uncommitted
  Lsn last_lsn = 0;
  bool incomplete = false;  // it lacks pushes to `replicated` tables

  friend bool operator==(const CopyPosition&, const CopyPosition&) = default;
};

// A primary began `term` after record `lsn`, although another copy may have had
// more committed records.
struct UncheckedTakeover {
  Epoch term = 0;
  Lsn lsn = 0;
  // A stored entry may lack both of these.
  Epoch last_epoch = 0;      // of record `lsn`
  bool is_unproven = false;  // the primary may lack acknowledged records

  // Whether the takeover continued without this record.
  bool Omits(Epoch record_epoch, Lsn record_lsn) const {
    const bool is_of_later_epoch = last_epoch != 0 && record_epoch > last_epoch;
    return record_epoch < term && (record_lsn > lsn || is_of_later_epoch);
  }

  friend bool operator==(const UncheckedTakeover&,
                         const UncheckedTakeover&) = default;
};

UncheckedTakeover ReadUncheckedTakeover(const v1::UncheckedTakeover& message);
void FillUncheckedTakeover(const UncheckedTakeover& takeover,
                           v1::UncheckedTakeover& message);

}  // namespace paramo
