// How a replica shows what it has: its position, records that it lost in a
// restart (rule 3.18), and records that its primary lacks (rule 3.19).
#include <algorithm>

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
  const bool is_in_sync = std::ranges::count(config.in_sync, options_.self) > 0;
  const bool is_new_term = config.fencing || config.term != config_.term;
  if (config.history != history_ || (is_in_sync && is_new_term)) {
    conflicts_ = false;
    return;
  }
  if (is_in_sync) return;
  conflicts_ |=
      std::ranges::count(config.conflicting, options_.self.server) > 0;
  if (damaged_) return;
  for (const UncheckedTakeover& takeover : config.unchecked_takeovers) {
    conflicts_ |= takeover.Omits(tail_.EpochOf(committed_), committed_);
  }
}

void Replica::ReportEvidence() {
  if (restart_.is_outdated() && role_ == Role::kBackup) ReportDamage();
  if (conflicts_ &&
      std::ranges::count(config_.conflicting, options_.self.server) == 0) {
    Report(ReplicaReport::Kind::kConflict);
  }
}

}  // namespace paramo
