#include "server/coordinator/placement/placement.h"

#include <algorithm>
#include <map>
#include <optional>
#include <tuple>
#include <utility>

#include "common/base/ids.h"

namespace paramo {
namespace {

// A copyset compares this many shards to choose each one that it gives away.
constexpr ptrdiff_t kCandidatesToLeave = 32;

// Decides which copyset each shard belongs to. Copysets are known by index.
class ShardDivider {
 public:
  ShardDivider(const std::vector<Copyset>& copysets, const Placement& current)
      : copysets_(copysets), current_(current), shards_(copysets.size()) {
    for (size_t i = 0; i < copysets.size(); ++i) {
      for (const uint32_t server : copysets[i].servers) index_[server] = i;
    }
  }

  // Returns the shards of each copyset, ascending.
  std::vector<std::vector<ShardId>> Run(int replicas) {
    AssignToHolders();
    ChooseQuotas(replicas);
    for (size_t i = 0; i < copysets_.size(); ++i) ReleaseSurplus(i);
    AssignUnassigned();
    for (auto& shards : shards_) std::sort(shards.begin(), shards.end());
    return std::move(shards_);
  }

  // The servers of the copyset that hold the shard now.
  ShardServers HoldersIn(size_t copyset, ShardId shard) const {
    ShardServers holders;
    for (const uint32_t server : current_[shard]) {
      const auto found = index_.find(server);
      if (found != index_.end() && found->second == copyset) {
        holders.push_back(server);
      }
    }
    return holders;
  }

 private:
  int64_t Room(size_t copyset) const {
    return quotas_[copyset] - std::ssize(shards_[copyset]);
  }

  // The copyset with most replicas of the shard; of equals, the emptiest. Once
  // there are quotas, only a copyset with room counts.
  std::optional<size_t> ChooseHolder(ShardId shard) const {
    std::optional<size_t> best;
    std::pair<size_t, double> best_rank;
    for (const uint32_t server : current_[shard]) {
      const auto found = index_.find(server);
      if (found == index_.end()) continue;
      const size_t i = found->second;
      if (!quotas_.empty() && Room(i) <= 0) continue;
      const std::pair rank = {
          HoldersIn(i, shard).size(),
          copysets_[i].capacity / (1.0 + std::ssize(shards_[i]))};
      if (best && rank <= best_rank) continue;
      best = i;
      best_rank = rank;
    }
    return best;
  }

  // The shards with most replicas in one copyset come first, so that the others
  // can fill the gaps, and are the first to be released.
  void AssignToHolders() {
    std::vector<std::pair<int64_t, ShardId>> order;
    for (ShardId shard = 0; shard < current_.size(); ++shard) {
      if (const std::optional<size_t> holder = ChooseHolder(shard)) {
        order.emplace_back(-std::ssize(HoldersIn(*holder, shard)), shard);
      } else {
        unassigned_.push_back(shard);
      }
    }
    std::sort(order.begin(), order.end());
    for (const auto& [rank, shard] : order) {
      shards_[ChooseHolder(shard).value_or(0)].push_back(shard);
    }
  }

  // Rounds each copyset's share down. The remaining shards go where they keep
  // the replicas most even, and then where they are already.
  void ChooseQuotas(int replicas) {
    int64_t capacity = 0;
    for (const Copyset& copyset : copysets_) capacity += copyset.capacity;
    int64_t left = std::ssize(current_);
    std::vector<std::tuple<bool, int64_t, int64_t, int64_t, size_t>> order;
    for (size_t i = 0; i < copysets_.size(); ++i) {
      const int64_t share = std::ssize(current_) * copysets_[i].capacity;
      const int64_t quota = quotas_.emplace_back(share / capacity);
      left -= quota;
      const int64_t servers = std::ssize(copysets_[i].servers);
      const int64_t most = ((quota + 1) * replicas + servers - 1) / servers;
      const int64_t fewest = quota * replicas / servers;
      order.emplace_back(share % capacity == 0, most, fewest, Room(i), i);
    }
    std::sort(order.begin(), order.end());
    for (int64_t i = 0; i < left; ++i) ++quotas_[std::get<4>(order[i])];
  }

  // Releases the shards with the fewest replicas here, and of those the ones on
  // the fullest servers, so that the remaining shards need not move.
  void ReleaseSurplus(size_t copyset) {
    if (Room(copyset) >= 0) return;
    std::vector<ShardId>& shards = shards_[copyset];
    ReplicaCounts counts;
    const auto count = [&](ShardId shard, int change) {
      const ShardServers holders = HoldersIn(copyset, shard);
      for (const uint32_t id : holders) {
        counts.AddReplica(id, holders[0], change);
      }
    };
    const auto rank = [&](ShardId shard) {
      const ShardServers holders = HoldersIn(copyset, shard);
      int held = 0;
      int held_for = 0;
      for (const uint32_t id : holders) {
        held += counts.Held(id);
        held_for += counts.HeldFor(id, holders[0]);
      }
      return std::tuple(holders.size(), -held, -held_for);
    };
    for (const ShardId shard : shards) count(shard, 1);
    while (Room(copyset) < 0) {
      const auto leaving = std::ranges::min_element(
          shards.end() - std::min(kCandidatesToLeave, std::ssize(shards)),
          shards.end(), {}, rank);
      count(*leaving, -1);
      unassigned_.push_back(*leaving);
      shards.erase(leaving);
    }
  }

  void AssignUnassigned() {
    std::vector<ShardId> rest;
    for (const ShardId shard : unassigned_) {
      const std::optional<size_t> holder = ChooseHolder(shard);
      (holder ? shards_[*holder] : rest).push_back(shard);
    }
    size_t next = 0;
    for (const ShardId shard : rest) {
      while (Room(next % shards_.size()) <= 0) ++next;
      shards_[next++ % shards_.size()].push_back(shard);
    }
  }

  const std::vector<Copyset>& copysets_;
  const Placement& current_;
  std::map<uint32_t, size_t> index_;  // of each server's copyset

  std::vector<std::vector<ShardId>> shards_;  // by copyset
  std::vector<int64_t> quotas_;               // likewise
  std::vector<ShardId> unassigned_;
};

}  // namespace

Placement PlaceShards(const std::vector<Copyset>& copysets,
                      const Placement& current, const Zones& zones,
                      size_t replicas, const Shares& shares) {
  ShardDivider divider(copysets, current);
  const auto divided = divider.Run(static_cast<int>(replicas));
  Placement placement(current.size());
  for (size_t i = 0; i < copysets.size(); ++i) {
    std::vector<ShardServers> holders;
    for (const ShardId shard : divided[i]) {
      holders.push_back(divider.HoldersIn(i, shard));
    }
    holders =
        BalanceCopyset(copysets[i].servers, holders, zones, replicas, shares);
    for (size_t k = 0; k < holders.size(); ++k) {
      placement[divided[i][k]] = std::move(holders[k]);
    }
  }
  return placement;
}

}  // namespace paramo
