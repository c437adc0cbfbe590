// Takes one snapshot, from the cut to the committed manifest.
// See docs/internals/snapshots.md.
#pragma once

#include <string>
#include <vector>

#include "common/snapshot/repository.h"
#include "server/coordinator/snapshots/cluster_cut.h"
#include "server/coordinator/snapshots/erasure_sharer.h"
#include "server/coordinator/snapshots/scrubber.h"

namespace paramo {
namespace v1 {
class CreateSnapshotRequest;
}  // namespace v1

struct SnapshotContext {
  const v1::CreateSnapshotRequest& request;
  std::string schedule;     // empty if a user asked for the snapshot
  std::string coordinator;  // Manifest.coordinator
  BlobStore& store;
  // The snapshot shares no damaged chunk and no older full copy.
  const Scrubber::Damage& damage;
  absl::Duration rewrite_after;
  const Calendar& calendar;
  ErasureSharer& erasures;
  CutContext cut;
};

struct TakenSnapshot {
  Lineage lineage;                    // ends with the snapshot
  std::vector<std::string> warnings;  // those of the manifest
  std::string dropped_tables;         // as returned by AddTables
  std::string rewrite;                // as returned by DropUnfitLayers
  absl::Status completeness;          // as returned by CheckNothingMissing
};

// Blocks. Starts over when a server fails or a primary changes, and removes the
// files of failed attempts. If the request was committed before, the result has
// only its `completeness`.
// Errors: UNAVAILABLE  no cut within a minute, or too many failed attempts
//         those of AddTables, Agents, SnapshotRepository and the callbacks
absl::StatusOr<TakenSnapshot> TakeSnapshot(const SnapshotContext& context);

}  // namespace paramo
