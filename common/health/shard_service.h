// What each shard does for clients now. The cluster state says what it should
// do, and the servers' own answers correct that during an outage.
#pragma once

#include <span>
#include <vector>

#include "common/base/ids.h"
#include "common/health/observation.h"

namespace paramo::health {

enum class ShardService {
  kServing,
  kPullsOnly,
  kOffline,  // no in-sync replica is up and reachable
  kNotPlaced,
  kFencing,
  kPrimaryDown,     // or out of reach, and not replaced
  kPrimaryStalled,  // it makes no progress, and is not replaced
  kNoAnswer,        // the primary does not answer the observer
  kWaiting,         // the primary answers, but does not serve the shard
};

// Whether the server denies every request of the observer. It may well serve
// other clients.
bool DeniesObserver(const Process& server);

// The state as `paramo shard list` shows it, such as "primary down".
const char* ShardServiceName(ShardService service);

// Whether `state` may show servers as up, or shards as served, that are not. It
// may if no coordinator among `processes` leads, if the leader has a newer
// state or has yet to hear from a server, and while most servers are down.
bool IsInDoubt(const v1::ClusterState& state,
               std::span<const Process> processes);

// By shard id. The state is believed for servers that are not in `processes`.
std::vector<ShardService> ObserveShards(const v1::ClusterState& state,
                                        std::span<const Process> processes);

// The shards that lack a primary, or that no server among `processes` reports
// as served. Unlike ObserveShards, this excuses no handover.
std::vector<ShardId> ListUnconfirmed(const v1::ClusterState& state,
                                     std::span<const Process> processes);

}  // namespace paramo::health
