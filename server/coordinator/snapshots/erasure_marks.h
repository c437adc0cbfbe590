// What one attempt at a snapshot does about erasures: it marks those that
// precede its cut, and gives its store the logs of its tables
// (docs/internals/erasure.md).
#pragma once

#include <set>
#include <string>

#include "common/snapshot/erasures/run_source.h"
#include "common/tls/identity.h"

namespace paramo {
namespace v1 {
class ClusterState;
class Manifest;
}  // namespace v1

class ErasureSharer;

// Returns the names of the logs that apply to the manifest's tables.
std::set<std::string> ListLogsOfTables(const v1::Manifest& manifest);

// The store outlives this object. Threads: one.
class ErasureMarks {
 public:
  explicit ErasureMarks(BlobStore& store) : store_(store), runs_(store) {}

  // Call it before the cut. Errors: those of the store
  absl::Status ReadStore() { return runs_.Refresh(); }

  // Call it while the shards are held. What other clusters have erased in this
  // store says nothing about this cluster's rows, so it is marked too.
  void Mark(const v1::ClusterState& state, const tls::Identity& caller,
            v1::Manifest& manifest) const;

  // Copies the erasures of `state` that concern the manifest's tables. A
  // failure adds a warning to the manifest, if the snapshot lacks their rows.
  // Errors: ABORTED  it may have such rows, so it needs a later cut
  absl::Status CopyLogs(const v1::ClusterState& state, ErasureSharer& sharer,
                        v1::Manifest& manifest);

 private:
  BlobStore& store_;
  erasure::StoreRuns runs_;
};

}  // namespace paramo
