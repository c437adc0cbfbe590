// Decides whether a cluster state is a successor of an earlier one. Servers and
// the coordinator use it to detect a store that was rolled back.
#pragma once

#include <cstdint>

#include "absl/status/status.h"
#include "common/base/ids.h"

namespace paramo {

namespace v1 {
class ClusterState;
class IdRanges;
}  // namespace v1

// Identifies one published state. The version alone does not: a coordinator
// that was restored from a backup publishes the same versions again.
struct StateStamp {
  uint64_t version = 0;
  uint64_t run = 0;  // 0: the coordinator does not record runs
};

StateStamp StampOf(const v1::ClusterState& state);

// Returns whether `stamp` names `state` or one of its predecessors. A stamp
// that is older than every recorded run counts as a predecessor.
bool DescendsFrom(const v1::ClusterState& state, StateStamp stamp);

// Checks that a server that has accepted `seen` loses nothing by accepting
// `state`, which belongs to the same cluster.
// Errors: FAILED_PRECONDITION  names the table, version or shard that went back
absl::Status CheckSuccessor(const v1::ClusterState& state,
                            const v1::ClusterState& seen);

// Returns whether `state` records that `table` was dropped. A state without
// runs has no drop records; there every absent table counts as dropped.
bool IsTableDropped(const v1::ClusterState& state, TableId table);

// For a state without drop records: the ids up to newest_table that it lacks.
v1::IdRanges InferDroppedTables(const v1::ClusterState& state);

bool ContainsId(const v1::IdRanges& ids, uint32_t id);
void InsertId(v1::IdRanges& ids, uint32_t id);

}  // namespace paramo
