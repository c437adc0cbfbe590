// Explains why a new cluster has not placed its shards.
#pragma once

#include <string>

namespace paramo {
namespace v1 {
class ClusterState;
}  // namespace v1

// Returns a text such as "2 of 3 servers have registered; start 1 more, or
// lower the coordinator's --servers". It is empty if no server is awaited.
std::string DescribeMissingServers(const v1::ClusterState& state);

}  // namespace paramo
