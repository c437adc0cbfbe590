// Rebuilds the coordinator's state from the states that servers last accepted.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "server/coordinator/changes.h"

namespace paramo {

namespace v1 {
class ClusterState;
}  // namespace v1

// Returns a state that is a successor (CheckSuccessor) of every one in `seen`.
// It has the shard map of the newest, every table that was not dropped, no
// jobs, no runs, and all servers down. `stale` is the coordinator's own state.
//
// Shapes: `seen` is not empty and belongs to one cluster.
// Errors: FAILED_PRECONDITION  two states give one id to different tables
absl::StatusOr<v1::ClusterState> RebuildState(
    const v1::ClusterState& stale, std::vector<const v1::ClusterState*> seen);

// Adds the writes that replace the cluster, servers, shards, tables and jobs
// among the store's `entries` with those of `state`.
void ReplaceEntries(const std::map<std::string, std::string>& entries,
                    const v1::ClusterState& state, Changes& changes);

}  // namespace paramo
