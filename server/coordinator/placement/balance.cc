#include "server/coordinator/placement/balance.h"

#include <algorithm>
#include <deque>
#include <map>
#include <optional>
#include <set>
#include <tuple>
#include <utility>

#include "server/coordinator/placement/replica_counts.h"

namespace paramo {
namespace {

// A move compares this many shards, so its cost does not grow with the shards.
constexpr int kCandidatesPerMove = 32;

bool Includes(const ShardServers& servers, uint32_t server) {
  return std::find(servers.begin(), servers.end(), server) != servers.end();
}

ShardServers Without(ShardServers servers, uint32_t server) {
  std::erase(servers, server);
  return servers;
}

// One run of BalanceCopyset.
class CopysetBalancer {
 public:
  CopysetBalancer(const std::vector<uint32_t>& servers,
                  const std::vector<ShardServers>& current, const Zones& zones,
                  size_t replicas, const Shares& shares)
      : servers_(servers),
        current_(current),
        zones_(zones),
        shares_(shares),
        replicas_(std::min(replicas, servers.size())),
        shards_(current.size()) {}

  std::vector<ShardServers> Run() {
    for (size_t i = 0; i < shards_.size(); ++i) Set(i, current_[i]);
    for (size_t i = 0; i < shards_.size(); ++i) RemoveSurplus(i);
    // Backups are chosen when all primaries are there to be counted.
    for (size_t i = 0; i < shards_.size(); ++i) Fill(i, 1);
    for (size_t i = 0; i < shards_.size(); ++i) Fill(i, replicas_);
    for (size_t i = 0; i < shards_.size(); ++i) SeparateZones(i);
    while (LevelReplicas()) {
    }
    while (TryMovePrimary()) {
    }
    while (replicas_ == 2 && SpreadBackups()) {
    }
    return std::move(shards_);
  }

 private:
  void Set(size_t shard, ShardServers servers) {
    Count(shard, -1);
    shards_[shard] = std::move(servers);
    Count(shard, 1);
  }

  void Count(size_t shard, int change) {
    const ShardServers& servers = shards_[shard];
    if (servers.empty()) return;
    counts_.AddPrimary(servers[0], change);
    for (const uint32_t server : servers) {
      counts_.AddReplica(server, servers[0], change);
      if (server == servers[0]) continue;
      std::set<size_t>& backed = backed_[servers[0]][server];
      if (change > 0) {
        backed.insert(shard);
      } else {
        backed.erase(shard);
      }
    }
  }

  // Relative to the server's share, with `added` more replicas.
  double LoadOf(uint32_t server, int added = 0) const {
    return static_cast<double>(counts_.Held(server) + added) /
           shares_.Of(server);
  }

  // The replica in the most crowded domain, then the one on the fullest server,
  // then the last one.
  uint32_t ChooseWorst(const ShardServers& servers) const {
    return *std::ranges::max_element(
        servers.rbegin(), servers.rend(), {}, [&](uint32_t server) {
          return std::pair(zones_.ComputeSharing(server, servers),
                           LoadOf(server));
        });
  }

  // The emptiest server in the least used domain. Of equals, the one that backs
  // up the fewest shards of the primary, which spreads a failed server's load.
  uint32_t ChooseAddition(const ShardServers& present) const {
    return *std::ranges::min_element(servers_, {}, [&](uint32_t server) {
      return std::tuple(
          Includes(present, server), zones_.ComputeSharing(server, present),
          LoadOf(server, 1),
          counts_.HeldFor(server, present.empty() ? server : present[0]));
    });
  }

  void RemoveSurplus(size_t shard) {
    while (shards_[shard].size() > replicas_) {
      Set(shard, Without(shards_[shard], ChooseWorst(shards_[shard])));
    }
  }

  void Fill(size_t shard, size_t replicas) {
    while (shards_[shard].size() < replicas) {
      ShardServers servers = shards_[shard];
      servers.push_back(ChooseAddition(servers));
      Set(shard, std::move(servers));
    }
  }

  void SeparateZones(size_t shard) {
    while (true) {
      const uint32_t worst = ChooseWorst(shards_[shard]);
      const Zones::Sharing sharing =
          zones_.ComputeSharing(worst, shards_[shard]);
      if (!sharing.shares_zone) return;
      ShardServers servers = Without(shards_[shard], worst);
      servers.push_back(ChooseAddition(servers));
      if (zones_.ComputeSharing(servers.back(), servers) >= sharing) return;
      Set(shard, std::move(servers));
    }
  }

  // Moves replicas from the fullest servers to the emptiest. A pair of servers
  // without a movable replica waits for the next call. Returns whether any
  // replica has moved.
  bool LevelReplicas() {
    std::set<std::pair<uint32_t, uint32_t>> blocked;
    bool has_moved = false;
    while (const auto pair = FindUnevenPair(blocked)) {
      if (TryMoveReplica(pair->first, pair->second)) {
        has_moved = true;
      } else {
        blocked.insert(*pair);
      }
    }
    return has_moved;
  }

  std::optional<std::pair<uint32_t, uint32_t>> FindUnevenPair(
      const std::set<std::pair<uint32_t, uint32_t>>& blocked) const {
    std::vector<std::pair<double, uint32_t>> loads;
    std::vector<std::pair<double, uint32_t>> raised;
    for (const uint32_t id : servers_) {
      loads.emplace_back(LoadOf(id), id);
      raised.emplace_back(LoadOf(id, 1), id);
    }
    std::sort(loads.begin(), loads.end());
    std::sort(raised.begin(), raised.end());
    for (auto from = loads.rbegin(); from != loads.rend(); ++from) {
      for (const auto& [load, to] : raised) {
        if (load >= from->first) break;
        if (!blocked.contains({from->second, to})) return {{from->second, to}};
      }
    }
    return std::nullopt;
  }

  // Prefers a move that costs no further copy, and then one that spreads each
  // primary's shards more evenly over its backups.
  bool TryMoveReplica(uint32_t from, uint32_t to) {
    std::optional<size_t> best;
    std::pair<int, int> best_rank;
    ShardServers best_servers;
    int candidates = 0;
    for (size_t i = 0; i < shards_.size(); ++i) {
      const size_t shard = cursor_++ % shards_.size();
      if (!CanMove(shards_[shard], from, to)) continue;
      ShardServers moved = shards_[shard];
      std::ranges::replace(moved, from, to);
      const std::pair rank = {
          Includes(current_[shard], from) - Includes(current_[shard], to),
          SumHeldFor(moved) - SumHeldFor(shards_[shard])};
      if (!best || rank < best_rank) {
        best = shard;
        best_rank = rank;
        best_servers = std::move(moved);
      }
      if (++candidates == kCandidatesPerMove) break;
    }
    if (best) Set(*best, std::move(best_servers));
    return best.has_value();
  }

  bool CanMove(const ShardServers& servers, uint32_t from, uint32_t to) const {
    return Includes(servers, from) && !Includes(servers, to) &&
           zones_.ComputeSharing(to, Without(servers, from)) <=
               zones_.ComputeSharing(from, servers);
  }

  int SumHeldFor(const ShardServers& servers) const {
    int sum = 0;
    for (const uint32_t id : servers) sum += counts_.HeldFor(id, servers[0]);
    return sum;
  }

  bool TryMovePrimary() {
    std::vector<uint32_t> sources = servers_;
    std::ranges::stable_sort(sources, {},
                             [this](uint32_t id) { return -counts_.Led(id); });
    std::set<uint32_t> seen;
    return std::ranges::any_of(
        sources, [&](uint32_t id) { return TryMovePrimaryFrom(id, seen); });
  }

  // A shard's lead can move from its primary to a backup. On the shortest path
  // of such moves from `source` to a server that leads two fewer, every server
  // in between leads at most one fewer. The last move, which is made first,
  // therefore shortens the path and makes the numbers no less even.
  //
  // No such path leads through a server that an earlier source has `seen`.
  bool TryMovePrimaryFrom(uint32_t source, std::set<uint32_t>& seen) {
    seen.insert(source);
    for (std::deque<uint32_t> next = {source}; !next.empty();
         next.pop_front()) {
      std::optional<uint32_t> best;
      for (const auto& [backup, shards] : backed_[next.front()]) {
        if (shards.empty() || !seen.insert(backup).second) continue;
        next.push_back(backup);
        if (!best || counts_.Led(backup) < counts_.Led(*best)) best = backup;
      }
      if (!best || counts_.Led(*best) + 2 > counts_.Led(source)) continue;
      MovePrimary(next.front(), *best);
      return true;
    }
    return false;
  }

  void MovePrimary(uint32_t from, uint32_t to) {
    const size_t shard = *backed_[from][to].begin();
    ShardServers servers = shards_[shard];
    std::iter_swap(servers.begin(), std::ranges::find(servers, to));
    Set(shard, std::move(servers));
  }

  int CountBacked(uint32_t primary, uint32_t backup) const {
    return counts_.HeldFor(backup, primary);
  }

  // With two replicas, a failover has no choice of successor. Relieves each
  // server that would get more than half of another's shards, and returns
  // whether any shard has changed. Every change keeps the servers' counts and
  // lowers the sum of the squares of CountBacked.
  bool SpreadBackups() {
    bool has_changed = false;
    for (const uint32_t primary : servers_) {
      for (const uint32_t backup : servers_) {
        while (backup != primary &&
               2 * CountBacked(primary, backup) > counts_.Led(primary) + 1 &&
               (TryRotatePrimaries(primary, backup) ||
                TrySwapBackups(primary, backup))) {
          has_changed = true;
        }
      }
    }
    return has_changed;
  }

  // Each of three servers hands one shard to the next, which copies nothing.
  bool TryRotatePrimaries(uint32_t a, uint32_t b) {
    const auto gain = [this](uint32_t from, uint32_t to) {
      return CountBacked(from, to) - CountBacked(to, from) - 1;
    };
    for (const uint32_t c : servers_) {
      if (c == a || c == b || CountBacked(b, c) == 0 ||
          CountBacked(c, a) == 0 || gain(a, b) + gain(b, c) + gain(c, a) <= 0) {
        continue;
      }
      MovePrimary(a, b);
      MovePrimary(b, c);
      MovePrimary(c, a);
      return true;
    }
    return false;
  }

  // A shard with primary a and backup b swaps backups with one of c and d.
  bool TrySwapBackups(uint32_t a, uint32_t b) {
    for (const uint32_t c : servers_) {
      for (const auto& [d, shards] : backed_[c]) {
        if (shards.empty() || c == a || !CanMove({a, b}, b, d) ||
            !CanMove({c, d}, d, b) ||
            CountBacked(a, b) + CountBacked(c, d) <=
                CountBacked(a, d) + CountBacked(c, b) + 2) {
          continue;
        }
        Set(*shards.begin(), {c, b});
        Set(*backed_[a][b].begin(), {a, d});
        return true;
      }
    }
    return false;
  }

  const std::vector<uint32_t>& servers_;
  const std::vector<ShardServers>& current_;
  const Zones& zones_;
  const Shares& shares_;
  const size_t replicas_;

  std::vector<ShardServers> shards_;
  ReplicaCounts counts_;  // of shards_
  // The indexes into shards_, by primary and then by backup.
  std::map<uint32_t, std::map<uint32_t, std::set<size_t>>> backed_;
  size_t cursor_ = 0;  // where the search for a movable replica continues
};

}  // namespace

std::vector<ShardServers> BalanceCopyset(
    const std::vector<uint32_t>& servers,
    const std::vector<ShardServers>& current, const Zones& zones,
    size_t replicas, const Shares& shares) {
  return CopysetBalancer(servers, current, zones, replicas, shares).Run();
}

}  // namespace paramo
