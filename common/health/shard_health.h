// Whether each shard serves, as far as the cluster state shows it.
#pragma once

#include <vector>

namespace paramo {
namespace v1 {
class ClusterState;
class Server;
enum ShardHealth : int;
}  // namespace v1

bool IsUpAndReachable(const v1::Server& server);

// Whether more than half of the unretired servers are down, in which case the
// coordinator neither drops replicas nor replaces primaries.
bool MostAreDown(const v1::ClusterState& state);

// By shard id.
std::vector<v1::ShardHealth> ComputeShardHealth(const v1::ClusterState& state);

}  // namespace paramo
