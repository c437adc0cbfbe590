// Pure functions that fill a manifest as a snapshot proceeds. In an unfinished
// manifest, a table that already has layers is being written incrementally.
#pragma once

#include <vector>

#include "absl/status/status.h"

namespace paramo {
namespace v1 {
class CapturePlan;
class ClusterState;
class CreateSnapshotRequest;
class CutReply;
class HoldReply;
class Manifest;
class PollReply;
}  // namespace v1

// Adds the requested tables, or all except those that a restore is loading.
// Errors: NOT_FOUND; FAILED_PRECONDITION  the cluster has no tables
absl::Status AddTables(const v1::CreateSnapshotRequest& request,
                       const v1::ClusterState& state, v1::Manifest& manifest);

// Copies the layers of `parent`, which may be empty, for the tables whose chain
// is short enough to extend. Returns what the servers are to capture.
v1::CapturePlan InheritLayers(const v1::Manifest& parent,
                              const v1::ClusterState& state,
                              v1::Manifest& manifest);

// Switches to a full copy of the tables whose deletions a server does not know.
void DropUntrackedLayers(const std::vector<v1::HoldReply>& reports,
                         v1::CapturePlan& plan, v1::Manifest& manifest);

// Adds the shards' positions and the tables' sizes.
void AddCut(const std::vector<v1::CutReply>& cuts, v1::Manifest& manifest);

// Adds the chunks that the servers wrote.
void AddLayers(const std::vector<v1::PollReply>& results,
               v1::Manifest& manifest);

}  // namespace paramo
