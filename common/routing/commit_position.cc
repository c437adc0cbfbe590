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

}  // namespace paramo
