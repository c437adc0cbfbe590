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

// OK unless a shard lacks a replica that `self`, or a server in its place, is
// about to supply. Offline shards do not count: they need an operator.
// Errors: UNAVAILABLE  with what is awaited
absl::Status CheckCaughtUp(const v1::ClusterState& state,
                           const ReplicaId& self);

}  // namespace paramo
