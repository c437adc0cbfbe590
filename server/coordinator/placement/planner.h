// The placement that repairs, drains and rebalancing work towards.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "common/base/ids.h"
#include "server/coordinator/placement/placement.h"

namespace paramo {

// Owns the servers' zones, shares and copysets, and the plan. A plan may use
// other copysets than the stored ones until it is adopted, so a server that
// returns soon after a failure finds its copyset unchanged.
class Planner {
 public:
  Planner(uint32_t shard_count, uint32_t replicas)
      : replicas_(replicas), plan_(shard_count) {}

  // See Zones::Set.
  void SetZone(uint32_t server, const std::string& zone,
               const std::string& host);
  void SetReplicas(uint32_t replicas);
  void Load(uint32_t server, uint32_t copyset, uint32_t share_percent) {
    stored_[server] = copyset;
    shares_.Set(server, share_percent);
  }
  void Forget(uint32_t server) {
    stored_.erase(server);
    shares_.Set(server, Shares::kFull);
  }
  // See Shares::Update.
  bool UpdateShares(const std::map<uint32_t, Shares::Size>& sizes,
                    Shares::Size total);

  // Sets the servers that the next plan uses, ascending. Returns whether they,
  // their domains or the number of replicas differ from the last plan.
  bool SetServers(std::vector<uint32_t> servers);
  // `counts` describes `current`. Without servers, nothing is planned.
  void Plan(const Placement& current, const ReplicaCounts& counts);
  // Makes the plan's copysets the stored ones.
  void Adopt();
  // The servers whose stored copyset has changed since the last call, with the
  // new number.
  std::map<uint32_t, uint32_t> TakeReassigned();

  uint32_t replicas() const { return replicas_; }
  const std::vector<uint32_t>& servers() const { return servers_; }
  const Shares& shares() const { return shares_; }
  const Zones& zones() const { return zones_; }
  const ShardServers& ServersOf(ShardId shard) const { return plan_[shard]; }
  bool IsPlanned(ShardId shard, uint32_t server) const;
  // Whether the server is in the copyset that the shard is planned for.
  bool IsInCopysetOf(ShardId shard, uint32_t server) const;
  // The number of replicas that the server is planned to hold.
  int ShareOf(uint32_t server) const;

 private:
  struct PlannedServer {
    uint32_t copyset = 0;
    int share = 0;
  };

  uint32_t replicas_;
  Zones zones_;
  Shares shares_;
  std::map<uint32_t, uint32_t> stored_;      // copysets by server
  std::map<uint32_t, uint32_t> reassigned_;  // likewise
  std::vector<uint32_t> servers_;
  bool are_copysets_outdated_ = false;
  std::vector<Copyset> copysets_;
  Placement plan_;
  std::map<uint32_t, PlannedServer> planned_;
};

}  // namespace paramo
