#include "server/coordinator/placement/planner.h"

#include <algorithm>
#include <utility>

namespace paramo {

void Planner::SetZone(uint32_t server, const std::string& zone,
                      const std::string& host) {
  are_copysets_outdated_ |= zones_.Set(server, zone, host);
}

void Planner::SetReplicas(uint32_t replicas) {
  are_copysets_outdated_ |= std::exchange(replicas_, replicas) != replicas;
}

bool Planner::UpdateShares(const std::map<uint32_t, Shares::Size>& sizes,
                           Shares::Size total) {
  const bool has_changed = shares_.Update(sizes, total);
  are_copysets_outdated_ |= has_changed;
  return has_changed;
}

bool Planner::SetServers(std::vector<uint32_t> servers) {
  are_copysets_outdated_ |= servers != servers_;
  servers_ = std::move(servers);
  return are_copysets_outdated_;
}

void Planner::Plan(const Placement& current, const ReplicaCounts& counts) {
  const bool is_outdated = std::exchange(are_copysets_outdated_, false);
  planned_.clear();
  if (servers_.empty()) {
    copysets_.clear();
    plan_.assign(plan_.size(), {});
    return;
  }
  if (is_outdated) {
    copysets_ = FormCopysets(servers_, stored_, zones_, counts,
                             static_cast<int>(replicas_), shares_);
  }
  plan_ = PlaceShards(copysets_, current, zones_, replicas_, shares_);
  for (const Copyset& copyset : copysets_) {
    for (const uint32_t id : copyset.servers) {
      planned_[id].copyset = copyset.number;
    }
  }
  for (const ShardServers& servers : plan_) {
    for (const uint32_t id : servers) ++planned_[id].share;
  }
}

void Planner::Adopt() {
  for (const auto& [id, server] : planned_) {
    if (std::exchange(stored_[id], server.copyset) == server.copyset) continue;
    reassigned_[id] = server.copyset;
  }
}

std::map<uint32_t, uint32_t> Planner::TakeReassigned() {
  return std::exchange(reassigned_, {});
}

bool Planner::IsPlanned(ShardId shard, uint32_t server) const {
  return std::ranges::contains(plan_[shard], server);
}

bool Planner::IsInCopysetOf(ShardId shard, uint32_t server) const {
  const auto found = planned_.find(server);
  return found != planned_.end() &&
         found->second.copyset == planned_.at(plan_[shard][0]).copyset;
}

int Planner::ShareOf(uint32_t server) const {
  const auto found = planned_.find(server);
  return found == planned_.end() ? 0 : found->second.share;
}

}  // namespace paramo
