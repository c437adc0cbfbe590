// How a replica shows what it has: its position, records that it lost in a
// restart (rule 3.18), and records that its primary lacks (rule 3.19).
#include <algorithm>

#include "common/routing/returning_copy.h"
#include "server/replication/replica.h"

namespace paramo {

// A committed record that only memory holds would condemn an intact log.
CopyPosition Replica::position() const {
  const Lsn lsn = std::min(committed_, kept_);
  return {.committed = {.history = history_,
                        .epoch = tail_.CrcOf(lsn) ? tail_.EpochOf(lsn) : 0,
                        .lsn = std::max(lsn, restart_.missed_commit()),
                        .synced_lsn = std::min(lsn, synced_)},
          .last_epoch = tail_.last().epoch,
          .last_lsn = last(),
          .incomplete = incomplete_};
}

// This replica lacks a record that `message` calls committed. In another epoch,
// the primary may rightly have committed without this replica.
void Replica::NoteMissing(const PeerMessage& message) {
  if (role_ != Role::kBackup || message.epoch != config_.epoch) return;
  const bool was_outdated = restart_.is_outdated();
  restart_.NoteMissing(message.committed);
  if (!was_outdated) ReportEvidence();
}

void Replica::NoteConflict() {
  conflicts_ = true;
  role_ = Role::kNone;
  ReportEvidence();
}

void Replica::UpdateConflict(const ShardConfig& config) {
  if (std::ranges::contains(config.in_sync, options_.self)) {
    // The coordinator judges an in-sync replica, and begins a term if it wins.
    conflicts_ &= !config.fencing && config.term == config_.term &&
                  config.history == history_;
    return;
  }
  const bool is_listed =
      std::ranges::contains(config.conflicting, options_.self.server);
  const ReturningCopy copy = {
      .is_of_history = config.history == history_,
      .is_damaged = damaged_,
      .conflicts = conflicts_ || is_listed,
      .committed = {tail_.EpochOf(committed_), committed_},
      .last_change = FindLastChange()};
  const ShardKnowledge shard = {.takeovers = config.unchecked_takeovers};
  const ReturnCase& judged = JudgeReturn(copy, shard);
  const bool is_kept = judged.verdict == ReturnVerdict::kIsKept;
  const bool begins_to_learn =
      std::ranges::contains(config.learners, options_.self) &&
      !std::ranges::contains(pending_ ? pending_->learners : config_.learners,
                             options_.self);
  if (last() > 0 && (is_kept ? !conflicts_ : begins_to_learn)) {
    listener_.OnJudged(judged);
  }
  conflicts_ = is_kept;
}

CopyEnd Replica::FindLastChange() const {
  if (options_.bugs.trust_commit_position) return {};
  for (Lsn lsn = last(); lsn > committed_ && tail_.Holds(lsn); --lsn) {
    const Record& record = tail_.at(lsn).record;
    if (record.kind() != RecordKind::kNoOp) return {record.header.epoch, lsn};
  }
  return {};
}

void Replica::ReportEvidence() {
  if (restart_.is_outdated() && role_ == Role::kBackup) ReportDamage();
  if (conflicts_ &&
      !std::ranges::contains(config_.conflicting, options_.self.server)) {
    Report(ReplicaReport::Kind::kConflict);
  }
}

}  // namespace paramo
