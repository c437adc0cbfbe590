// Whether each shard serves, as far as the cluster state shows it.
#pragma once

#include <cstdint>
#include <vector>

namespace paramo {
namespace v1 {
class ClusterState;
class FormerIncarnation;
class Server;
class Shard;
enum ShardHealth : int;
}  // namespace v1

// Returns an empty entry if the state does not list the server.
const v1::Server& ServerOrDefault(const v1::ClusterState& state, uint32_t id);

bool IsUpAndReachable(const v1::Server& server);

// Whether it is up, and the coordinator finds that its own work stands still.
bool IsStalled(const v1::Server& server);

// Whether it is down, and drained or replaced. Nothing waits for such a server.
bool IsRetired(const v1::Server& server);

// Whether the server has returned with less of the shard than it acknowledged.
bool IsOutdated(const v1::Shard& shard, uint32_t server);

// What the server has kept of an earlier incarnation's in-sync replica. Returns
// null if the server can prove nothing, or the replica is damaged.
const v1::FormerIncarnation* FindProof(const v1::Server& server,
                                       const v1::Shard& shard);

// Whether a running server has an in-sync replica that it has not reported as
// damaged.
bool HasIntactReplica(const v1::ClusterState& state, const v1::Shard& shard);

// Whether more than half of the unretired servers are down, in which case the
// coordinator neither drops replicas nor replaces primaries.
bool MostAreDown(const v1::ClusterState& state);

// By shard id.
std::vector<v1::ShardHealth> ComputeShardHealth(const v1::ClusterState& state);

}  // namespace paramo
