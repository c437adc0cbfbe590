#include "common/routing/commit_position.h"

#include "paramo/v1/control.pb.h"

namespace paramo {

CommitPosition ReadCommitPosition(const v1::CommitPosition& message) {
  return {message.history(), message.epoch(), message.lsn(),
          message.synced_lsn()};
}

void FillCommitPosition(const CommitPosition& position,
                        v1::CommitPosition& message) {
  message.set_history(position.history);
  message.set_epoch(position.epoch);
  message.set_lsn(position.lsn);
  message.set_synced_lsn(position.synced_lsn);
}

UncheckedTakeover ReadUncheckedTakeover(const v1::UncheckedTakeover& message) {
  return {.term = message.term(),
          .lsn = message.lsn(),
          .last_epoch = message.last_epoch(),
          .is_unproven = message.is_unproven()};
}

void FillUncheckedTakeover(const UncheckedTakeover& takeover,
                           v1::UncheckedTakeover& message) {
  message.set_term(takeover.term);
  message.set_lsn(takeover.lsn);
  message.set_last_epoch(takeover.last_epoch);
  message.set_is_unproven(takeover.is_unproven);
}

}  // namespace paramo
