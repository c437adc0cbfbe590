// Takes one snapshot, from the cut to the committed manifest.
// See docs/internals/snapshots.md.
#pragma once

#include <functional>
#include <string>

#include "absl/functional/function_ref.h"
#include "common/clock/clock.h"
#include "common/snapshot/repository.h"
#include "common/tls/credentials_ptr.h"
#include "server/coordinator/core.h"
#include "server/coordinator/snapshots/leveler.h"

namespace paramo {
namespace v1 {
class CreateSnapshotRequest;
class SnapshotProgress;
}  // namespace v1

using CoreStep = absl::FunctionRef<absl::Status(Core&)>;

struct SnapshotContext {
  const v1::CreateSnapshotRequest& request;
  std::string schedule;  // empty if a user asked for the snapshot
  const SnapshotRepository& repository;
  const Clock& clock;
  Leveler& leveler;
  tls::CredentialsPtr tls;
  // Runs a step on the coordinator's loop and waits. Fails when not leading.
  std::function<absl::Status(CoreStep)> with_core;
  // Publishes the progress, then waits. Fails when the snapshot is cancelled.
  std::function<absl::Status(const v1::SnapshotProgress&, absl::Duration wait)>
      report;
};

// Blocks. Starts over when a server fails or a shard moves, and removes the
// files of failed attempts. Succeeds if the request was committed before.
// Errors: UNAVAILABLE  no cut within a minute, or too many failed attempts
//         those of AddTables, Agents, SnapshotRepository and the callbacks
absl::Status TakeSnapshot(const SnapshotContext& context);

}  // namespace paramo
