#include "server/coordinator/placement/copysets.h"

#include <algorithm>
#include <limits>
#include <optional>
#include <tuple>
#include <utility>

namespace paramo {
namespace {

// The capacity of a copyset with one server for each replica. Every number of
// replicas up to 7 divides it.
constexpr int kCapacityUnit = 420;

// What is wrong with a copyset, the worst first. Costs add up over copysets.
struct CopysetCost {
  int missing_zones = 0;
  int missing_hosts = 0;
  int wrong_size = 0;  // servers below the minimum or above the maximum
  int unused = 0;      // capacity that uneven domains leave unused
  int size_squared = 0;

  friend auto operator<=>(const CopysetCost&, const CopysetCost&) = default;

  void Add(const CopysetCost& other, int sign) {
    missing_zones += sign * other.missing_zones;
    missing_hosts += sign * other.missing_hosts;
    wrong_size += sign * other.wrong_size;
    unused += sign * other.unused;
    size_squared += sign * other.size_squared;
  }
};

// The domains of one level, of which every shard uses `wanted`.
struct DomainNeed {
  Zones::Level level;
  std::vector<int> sizes;
  int wanted = 0;
};

// Hosts need attention only if different zones do not give enough of them.
std::vector<DomainNeed> ListDomainNeeds(const std::vector<uint32_t>& servers,
                                        const Zones& zones, int replicas) {
  std::vector<DomainNeed> needs;
  for (const Zones::Level level : {Zones::Level::kZone, Zones::Level::kHost}) {
    std::vector<int> sizes = zones.ComputeSizes(servers, level);
    const int wanted = std::min(replicas, static_cast<int>(sizes.size()));
    if (!needs.empty() && needs.back().wanted == wanted) break;
    needs.push_back({level, std::move(sizes), wanted});
  }
  return needs;
}

// One run of FormCopysets. The search ends because each step lowers the cost.
class CopysetSearch {
 public:
  CopysetSearch(const std::vector<uint32_t>& servers, const Zones& zones,
                const ReplicaCounts& counts, int replicas)
      : servers_(servers),
        zones_(zones),
        counts_(counts),
        replicas_(replicas),
        needs_(ListDomainNeeds(servers, zones, replicas)) {}

  std::vector<Copyset> Run(const std::map<uint32_t, uint32_t>& previous,
                           const Shares& shares) {
    Keep(previous);
    AssignRest();
    for (bool improved = true; improved;) {
      improved = false;
      for (auto& [number, members] : copysets_) improved |= TryImprove(members);
    }
    std::vector<Copyset> result;
    for (auto& [number, members] : copysets_) {
      std::sort(members.begin(), members.end());
      result.push_back({number, members, ComputeCapacity(members, shares)});
    }
    return result;
  }

 private:
  using Members = std::vector<uint32_t>;
  struct Reassignment {
    Members* from;
    uint32_t server;
    CopysetCost change;
  };

  // Adopts the previous copysets, and adds or dissolves some if their number
  // does not suit the servers.
  void Keep(const std::map<uint32_t, uint32_t>& previous) {
    for (const uint32_t server : servers_) {
      const auto found = previous.find(server);
      if (found == previous.end() || found->second == 0) {
        unassigned_.push_back(server);
      } else {
        copysets_[found->second].push_back(server);
      }
    }
    const size_t count = ChooseCount(static_cast<int>(copysets_.size()));
    while (copysets_.size() > count) {
      const auto smallest = std::ranges::min_element(
          copysets_, {}, [](const auto& one) { return one.second.size(); });
      unassigned_.insert(unassigned_.end(), smallest->second.begin(),
                         smallest->second.end());
      copysets_.erase(smallest);
    }
    for (uint32_t number = 1; copysets_.size() < count; ++number) {
      copysets_.try_emplace(number);
    }
  }

  // The upper bound keeps the number of copysets when one server is lost.
  int ChooseCount(int before) const {
    if (replicas_ == 1) return 1;
    const int servers = static_cast<int>(servers_.size());
    const int fewest =
        std::max(servers / (2 * replicas_), (servers - 1) / size_max() + 1);
    const int most = (servers + replicas_ - 1) / (2 * replicas_);
    int count = std::max(fewest, std::min(before, most));
    while (count > 1 && !HasDomainsFor(count)) --count;
    return count;
  }

  bool HasDomainsFor(int count) const {
    return std::ranges::all_of(needs_, [count](const DomainNeed& need) {
      int usable = 0;
      for (const int size : need.sizes) usable += std::min(size, count);
      return usable >= count * need.wanted;
    });
  }

  // Deals the servers of each domain to the copysets in turn.
  void AssignRest() {
    std::ranges::stable_sort(unassigned_, {}, [this](uint32_t id) {
      return std::pair(zones_.Of(id, Zones::Level::kZone),
                       zones_.Of(id, Zones::Level::kHost));
    });
    for (const uint32_t server : unassigned_) {
      const auto rank = [&](const auto& copyset) {
        return std::pair(zones_.ComputeSharing(server, copyset.second),
                         copyset.second.size());
      };
      std::ranges::min_element(copysets_, {}, rank)->second.push_back(server);
    }
  }

  // Takes servers from other copysets if that lowers the total cost. It may
  // take several, because the capacity may grow only with an additional server
  // in each of several domains.
  bool TryImprove(Members& members) {
    if (!CanImprove(members)) return false;
    std::vector<Reassignment> made;
    CopysetCost change;
    while (std::ssize(made) < replicas_) {
      const std::optional<Reassignment> next = ChooseServerFor(members);
      if (!next) break;
      std::erase(*next->from, next->server);
      members.push_back(next->server);
      made.push_back(*next);
      change.Add(next->change, 1);
      if (change < CopysetCost()) return true;
    }
    for (const Reassignment& one : made) {
      std::erase(members, one.server);
      one.from->push_back(one.server);
    }
    return false;
  }

  bool CanImprove(const Members& members) const {
    const CopysetCost cost = ComputeCost(members);
    return cost.missing_zones + cost.missing_hosts + cost.wrong_size +
                   cost.unused >
               0 ||
           std::ranges::any_of(copysets_, [&](const auto& other) {
             return other.second.size() > members.size() + 1;
           });
  }

  std::optional<Reassignment> ChooseServerFor(const Members& members) {
    std::optional<Reassignment> best;
    std::tuple<int, int, int, int, Zones::Sharing, int, int> best_rank;
    const CopysetCost own = ComputeCost(members);
    for (auto& [number, donor] : copysets_) {
      if (&donor == &members) continue;
      CopysetCost before = ComputeCost(donor);
      before.Add(own, 1);
      for (const uint32_t server : donor) {
        Members smaller = donor;
        Members larger = members;
        std::erase(smaller, server);
        larger.push_back(server);
        CopysetCost change = ComputeCost(smaller);
        change.Add(ComputeCost(larger), 1);
        change.Add(before, -1);
        const std::tuple rank = {change.missing_zones,
                                 change.missing_hosts,
                                 change.wrong_size,
                                 change.unused,
                                 zones_.ComputeSharing(server, members),
                                 change.size_squared,
                                 counts_.Held(server)};
        if (best && rank >= best_rank) continue;
        best = Reassignment{&donor, server, change};
        best_rank = rank;
      }
    }
    return best;
  }

  CopysetCost ComputeCost(const Members& members) const {
    const int size = static_cast<int>(members.size());
    CopysetCost cost = {
        .wrong_size = std::max({0, replicas_ + 1 - size, size - size_max()}),
        .size_squared = size * size};
    for (const DomainNeed& need : needs_) {
      const std::vector<int> sizes = zones_.ComputeSizes(members, need.level);
      int& missing = need.level == Zones::Level::kZone ? cost.missing_zones
                                                       : cost.missing_hosts;
      missing = std::max(0, need.wanted - static_cast<int>(sizes.size()));
      const int capacity = CapacityOf(size, sizes, need.wanted);
      cost.unused =
          std::max(cost.unused, size * kCapacityUnit / replicas_ - capacity);
    }
    return cost;
  }

  // Counts percent of a full share in place of servers.
  int ComputeCapacity(const Members& members, const Shares& shares) const {
    int capacity = std::numeric_limits<int>::max();
    for (const DomainNeed& need : needs_) {
      std::map<uint64_t, int> by_domain;
      int total = 0;
      for (const uint32_t id : members) {
        by_domain[zones_.Of(id, need.level)] += shares.Of(id);
        total += shares.Of(id);
      }
      std::vector<int> sizes;
      sizes.reserve(by_domain.size());
      for (const auto& [domain, size] : by_domain) sizes.push_back(size);
      std::sort(sizes.rbegin(), sizes.rend());
      capacity = std::min(capacity, CapacityOf(total, sizes, need.wanted));
    }
    return capacity;
  }

  // Each shard needs `wanted` - k replicas outside the k largest domains.
  int CapacityOf(int servers, const std::vector<int>& sizes, int wanted) const {
    if (std::ssize(sizes) < wanted) return 0;
    int capacity = servers * kCapacityUnit / replicas_;
    for (int k = 1; k < wanted; ++k) {
      servers -= sizes[k - 1];
      capacity = std::min(capacity, servers * kCapacityUnit / (wanted - k));
    }
    return capacity;
  }

  int size_max() const { return 3 * replicas_; }

  const std::vector<uint32_t>& servers_;
  const Zones& zones_;
  const ReplicaCounts& counts_;
  const int replicas_;
  const std::vector<DomainNeed> needs_;

  std::map<uint32_t, Members> copysets_;  // by number
  Members unassigned_;
};

}  // namespace

std::vector<Copyset> FormCopysets(const std::vector<uint32_t>& servers,
                                  const std::map<uint32_t, uint32_t>& previous,
                                  const Zones& zones,
                                  const ReplicaCounts& counts, int replicas,
                                  const Shares& shares) {
  return CopysetSearch(servers, zones, counts, replicas).Run(previous, shares);
}

}  // namespace paramo
