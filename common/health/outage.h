// Why a shard takes no requests, and the step that helps. Health, the commands
// and the clients' errors all take their explanation from here.
#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <string>

#include "common/base/ids.h"

namespace paramo::v1 {
class ClusterState;
}  // namespace paramo::v1

namespace paramo::health {

struct Outage {
  // In the order in which an operator should attend to them.
  enum class Kind : uint8_t {
    kNotPlaced,
    kDamaged,
    kReplicasDown,
    kReplicasRetired,
    kOutdated,
    kUnproven,
    kPowerLoss,
    kMostAreDown,
    kTooFewServers,  // for pushes; pulls work
    kReplay,
    kTransient,  // such as a failover
  };

  // Whether the shard may recover without an operator and without a server.
  bool is_passing() const { return kind >= Kind::kReplay; }
  // For example "shard 3 is offline: CAUSE".
  std::string Describe() const;

  Kind kind = Kind::kTransient;
  std::string cause;
  std::string advice;
  ShardId shard = 0;
  const char* condition = "is not served";
};

inline constexpr char kDamageAdvice[] =
    "start any server that has another replica; otherwise restore a snapshot, "
    "or accept the loss with `paramo cluster recover`";

// Explains the most urgent outage among `shards`, and ignores unknown ids.
// Returns nothing if the state shows that all of them take pushes.
// Cost: O(all shards).
std::optional<Outage> ExplainOutage(const v1::ClusterState& state,
                                    std::span<const ShardId> shards);
// Likewise for all shards.
std::optional<Outage> ExplainOutage(const v1::ClusterState& state);

// Explains a shard that has a running replica but no working primary.
Outage ExplainDelay(const v1::ClusterState& state);

// Returns the remedy for full disks, broken links or sick servers, because
// another server does not help while these last. Otherwise returns `usual`.
std::string AdviseOnRepair(const v1::ClusterState& state, std::string usual);

// The remedy for shards that have fewer than `needed` replicas.
std::string AdviseOnMissingReplicas(const v1::ClusterState& state,
                                    uint32_t needed);

}  // namespace paramo::health
