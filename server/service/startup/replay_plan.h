// Splits the recovered log of each shard into a committed part, which is
// streamed, and a tail, which the replica holds in memory.
//
//   stored state | committed: streamed | tail: may be uncommitted |
//            state.lsn             commit hint                 log end
#pragma once

#include <set>
#include <span>
#include <vector>

#include "absl/status/statusor.h"
#include "common/base/ids.h"
#include "server/log/record.h"
#include "server/log/recovery.h"
#include "server/replication/tail.h"
#include "server/service/startup/startup_progress.h"
#include "server/service/storage/commit_hints.h"

namespace paramo {
namespace v1 {
class ShardState;
}  // namespace v1

struct ShardReplayPlan {
  Lsn stored_lsn = 0;
  // Records (stored_lsn, committed.lsn] are streamed.
  CommitHint committed;
  // If records are streamed: those that were stored with the state, from
  // stored_lsn + 1. They have the payloads that the log may lack.
  std::vector<Record> stored_records;
  // The records after the streamed ones, from the state and the log.
  std::vector<Record> tail;
  LogPosition end;  // of the shard's log; set if records are streamed

  bool streams() const { return committed.lsn > stored_lsn; }
};

// Plans the replay and reads the tails. The index of `states` and of the result
// is the shard id; a null state is that of a new shard. Shards in `skipped` get
// an empty plan.
//
// Nothing is streamed without a hint that matches the log. Nor is a damaged log
// streamed, because the replica writes its readable records again from memory.
//
// Errors: see LogRecoveryReader::Next
absl::StatusOr<std::vector<ShardReplayPlan>> PlanReplay(
    const LogRecovery& recovery, std::span<const v1::ShardState* const> states,
    const CommitHints& hints, const std::set<ShardId>& skipped,
    StartupProgress& progress);

// Returns the shards that have a record after their state whose payload is in
// neither the log nor the state. Shards beyond `states` have no state.
// Errors: see LogRecoveryReader::Next
absl::StatusOr<std::set<ShardId>> FindIncompleteShards(
    const LogRecovery& recovery, std::span<const v1::ShardState* const> states);

}  // namespace paramo
