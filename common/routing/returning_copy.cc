#include "common/routing/returning_copy.h"

#include <algorithm>

#include "absl/strings/str_cat.h"

namespace paramo {
namespace {

using Copy = const ReturningCopy&;
using Known = const ShardKnowledge&;

bool IsOfOtherHistory(Copy copy, Known /*shard*/) {
  return !copy.is_in_sync && !copy.is_of_history;
}

// Every commit needs this replica, which has no record of the primary's term.
bool ObjectsInTime(Copy copy, Known shard) {
  return copy.conflicts && copy.is_in_sync && copy.is_confirmed &&
         copy.end.epoch < shard.term && shard.committed.epoch < shard.term;
}

bool Conflicts(Copy copy, Known /*shard*/) { return copy.conflicts; }

bool IsUnreadable(Copy copy, Known /*shard*/) {
  return !copy.is_in_sync && copy.is_damaged;
}

bool HasOmittedCommit(Copy copy, Known shard) {
  return !copy.is_in_sync &&
         std::ranges::any_of(shard.takeovers, [&](const auto& takeover) {
           return takeover.Omits(copy.committed.epoch, copy.committed.lsn);
         });
}

// A record that ranks below the takeover's last one is either in the primary's
// log, or an earlier takeover has decided about it.
bool MayHaveOmittedCommit(Copy copy, Known shard) {
  return !copy.is_in_sync &&
         std::ranges::any_of(shard.takeovers, [&](const auto& takeover) {
           return takeover.is_unproven &&
                  copy.last_change.epoch < takeover.term &&
                  copy.last_change > CopyEnd{takeover.last_epoch, takeover.lsn};
         });
}

bool IsOutOfSync(Copy copy, Known /*shard*/) { return !copy.is_in_sync; }

bool IsConfirmed(Copy copy, Known /*shard*/) { return copy.is_confirmed; }

bool IsDamaged(Copy copy, Known /*shard*/) { return copy.is_damaged; }

bool HasUnknownPast(Copy copy, Known /*shard*/) {
  return copy.claimed_loss == LossCause::kIncompleteCopy;
}

// The first record of a history is a no-op, which erases nothing.
bool LacksErasure(Copy copy, Known shard) {
  return copy.end.epoch < shard.erased.epoch ||
         std::max<Lsn>(copy.end.lsn, 1) < shard.erased.lsn;
}

// Whether the copy lacks more than its server's claim accounts for.
bool LacksCommit(Copy copy, Known shard) {
  if (copy.claimed_loss && copy.end == CopyEnd()) return true;
  if (copy.claimed_loss == LossCause::kUnsyncedWrites) {
    return copy.end.lsn < shard.committed.synced_lsn;
  }
  return copy.end.epoch < shard.committed.epoch ||
         copy.end.lsn < shard.committed.lsn;
}

bool LacksCommitAlone(Copy copy, Known shard) {
  return shard.has_one_replica && LacksCommit(copy, shard);
}

bool LostUnsyncedWrites(Copy copy, Known /*shard*/) {
  return copy.claimed_loss == LossCause::kUnsyncedWrites;
}

bool LostMemory(Copy copy, Known /*shard*/) {
  return copy.claimed_loss == LossCause::kCrash;
}

bool HasFinalFiles(Copy copy, Known /*shard*/) { return copy.has_final_files; }

bool Otherwise(Copy /*copy*/, Known /*shard*/) { return true; }

constexpr ReturnCase kReturnCases[] = {
    {"other_history", IsOfOtherHistory, ReturnVerdict::kFollows},
    {"objects_in_time", ObjectsInTime, ReturnVerdict::kReplacesPrimary},
    {"conflicting", Conflicts, ReturnVerdict::kIsKept},
    {"unreadable", IsUnreadable, ReturnVerdict::kFollows},
    {"committed_more", HasOmittedCommit, ReturnVerdict::kIsKept},
    {"logged_more", MayHaveOmittedCommit, ReturnVerdict::kIsKept},
    {"superseded", IsOutOfSync, ReturnVerdict::kFollows},
    {"confirmed", IsConfirmed, ReturnVerdict::kLeads},
    {"damaged", IsDamaged, ReturnVerdict::kWaits},
    {"unknown_past", HasUnknownPast, ReturnVerdict::kWaits},
    {"before_erasure", LacksErasure, ReturnVerdict::kIsOutdated},
    {"outdated_alone", LacksCommitAlone, ReturnVerdict::kLeadsWithLoss},
    {"outdated", LacksCommit, ReturnVerdict::kIsOutdated},
    {"lost_unsynced", LostUnsyncedWrites, ReturnVerdict::kIsRecoverable},
    {"lost_memory", LostMemory, ReturnVerdict::kReturns},
    {"final_files", HasFinalFiles, ReturnVerdict::kLeads},
    {"unproven", Otherwise, ReturnVerdict::kLeadsUnproven},
};

absl::string_view DescribeVerdict(ReturnVerdict verdict) {
  switch (verdict) {
    case ReturnVerdict::kFollows:
      return "may be overwritten";
    case ReturnVerdict::kIsKept:
      return "is kept until an operator chooses a copy";
    case ReturnVerdict::kReplacesPrimary:
      return "replaces that of the primary";
    case ReturnVerdict::kLeads:
    case ReturnVerdict::kLeadsUnproven:
      return "may lead";
    case ReturnVerdict::kLeadsWithLoss:
      return "may lead, with a loss of data";
    case ReturnVerdict::kReturns:
      return "may lead once all replicas are back";
    case ReturnVerdict::kIsRecoverable:
      return "may lead after a recovery";
    case ReturnVerdict::kIsOutdated:
    case ReturnVerdict::kWaits:
      break;
  }
  return "may not lead";
}

}  // namespace

const ReturnCase& JudgeReturn(const ReturningCopy& copy,
                              const ShardKnowledge& shard) {
  return *std::ranges::find_if(kReturnCases, [&](const ReturnCase& one) {
    return one.applies(copy, shard);
  });
}

std::string DescribeReturn(const ReturnCase& judged) {
  return absl::StrCat(DescribeVerdict(judged.verdict), " (case ", judged.name,
                      ")");
}

}  // namespace paramo
