// The two decisions of a rolling restart: when a server may stop, and when it
// has caught up so that the next one may.
#pragma once

#include <cstddef>

#include "absl/status/status.h"
#include "server/replication/config.h"

namespace paramo {
namespace v1 {
class ClusterState;
}  // namespace v1

// Counts the shards that need `self` now, but soon will not: another replica
// can take over, or is catching up to do so.
size_t CountShardsToHandOver(const v1::ClusterState& state,
                             const ReplicaId& self);

// The absent servers that a stopping server waits for.
enum class Await {
  kNobody,
  kReturning,  // crashed, out of reach, or within the restart grace
  kAnybody,    // also those that were stopped, unless they are drained
};

// Counts the shards that would stop taking pushes without `self`, although
// another server may yet return or copy them. Of servers that are stopping
// together, the one with the highest id stays.
size_t CountShardsToKeepServing(const v1::ClusterState& state,
                                const ReplicaId& self, Await await);

// OK unless a shard lacks a replica that `self`, or a server in its place, is
// about to supply. Offline shards do not count: they need an operator.
// Errors: UNAVAILABLE  with what is awaited
absl::Status CheckCaughtUp(const v1::ClusterState& state,
                           const ReplicaId& self);

}  // namespace paramo
