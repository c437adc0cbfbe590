#include "server/coordinator/placement/balance.h"

#include <algorithm>
#include <deque>
#include <map>
#include <set>
#include <utility>

namespace paramo {
namespace {

// Edges go from the primary of a shard to its backups: along one, a shard's
// lead can move. On the shortest way from `source` to a server that leads two
// fewer, everybody in between leads at most one fewer, so the last step, which
// is taken first, makes the numbers no less equal and the way shorter.
//
// What a source with at least as many shards has `seen` leads to no such
// server.
using Edges = std::map<uint32_t, std::vector<PrimaryMove>>;
std::optional<PrimaryMove> LastStepFrom(uint32_t source,
                                        const std::map<uint32_t, int>& led,
                                        Edges& edges,
                                        std::set<uint32_t>& seen) {
  seen.insert(source);
  for (std::deque<uint32_t> next = {source}; !next.empty(); next.pop_front()) {
    for (const PrimaryMove& move : edges[next.front()]) {
      if (!seen.insert(move.to).second) continue;
      if (led.at(move.to) + 2 <= led.at(source)) return move;
      next.push_back(move.to);
    }
  }
  return std::nullopt;
}

// Returns the emptiest servers of each zone, the emptiest first. A shard has at
// most 7 replicas, so one of 8 servers lacks it.
std::vector<uint32_t> EmptiestTakers(std::vector<uint32_t> takers,
                                     const std::map<uint32_t, int>& held,
                                     const Zones& zones) {
  constexpr int kPerZone = 8;
  std::stable_sort(takers.begin(), takers.end(), [&](uint32_t a, uint32_t b) {
    return held.at(a) < held.at(b);
  });
  std::map<size_t, int> listed;
  std::vector<uint32_t> emptiest;
  for (const uint32_t server : takers) {
    if (++listed[zones.Of(server)] <= kPerZone) emptiest.push_back(server);
  }
  return emptiest;
}

bool Contains(const std::vector<uint32_t>& servers, uint32_t server) {
  return std::find(servers.begin(), servers.end(), server) != servers.end();
}

}  // namespace

void Zones::Set(uint32_t server, const std::string& zone) {
  by_server_[server] =
      numbers_.try_emplace(zone, numbers_.size()).first->second;
}

size_t Zones::Of(uint32_t server) const {
  const auto found = by_server_.find(server);
  return found == by_server_.end() ? 0 : found->second;
}

int Zones::CountSharing(uint32_t server,
                        const std::vector<uint32_t>& servers) const {
  const size_t zone = Of(server);
  if (zone == 0) return 0;
  return static_cast<int>(std::count_if(
      servers.begin(), servers.end(),
      [&](uint32_t other) { return other != server && Of(other) == zone; }));
}

std::optional<PrimaryMove> NextPrimaryMove(
    const std::vector<uint32_t>& servers,
    const std::vector<ShardLead>& shards) {
  std::map<uint32_t, int> led;
  for (const uint32_t server : servers) led[server] = 0;
  Edges edges;
  for (ShardId shard = 0; shard < shards.size(); ++shard) {
    ++led[shards[shard].primary];
    for (const uint32_t backup : shards[shard].backups) {
      edges[shards[shard].primary].push_back({shard, backup});
    }
  }
  std::vector<uint32_t> sources = servers;
  std::stable_sort(sources.begin(), sources.end(), [&](uint32_t a, uint32_t b) {
    return led.at(a) > led.at(b);
  });
  std::set<uint32_t> seen;
  for (const uint32_t source : sources) {
    if (auto move = LastStepFrom(source, led, edges, seen)) return move;
  }
  return std::nullopt;
}

std::optional<ReplicaMove> NextReplicaMove(const std::vector<uint32_t>& takers,
                                           const std::vector<ShardLead>& shards,
                                           const Zones& zones) {
  std::map<uint32_t, int> held;
  for (const uint32_t server : takers) held[server] = 0;
  for (const ShardLead& shard : shards) {
    ++held[shard.primary];
    for (const uint32_t backup : shard.backups) ++held[backup];
  }
  // From the fullest there is to the emptiest that takes it.
  std::optional<ReplicaMove> best;
  std::pair<int, int> best_gain = {0, 1};  // fewer in one zone, then the gap
  const std::vector<uint32_t> emptiest = EmptiestTakers(takers, held, zones);
  for (ShardId shard = 0; shard < shards.size(); ++shard) {
    const std::vector<uint32_t>& backups = shards[shard].backups;
    std::vector<uint32_t> all = backups;
    all.push_back(shards[shard].primary);
    for (const uint32_t from : backups.empty() ? all : backups) {
      std::vector<uint32_t> staying = all;
      std::erase(staying, from);
      const int sharing = zones.CountSharing(from, staying);
      for (const uint32_t to : emptiest) {
        std::pair<int, int> gain = {sharing, held.at(from) - held.at(to)};
        if (gain <= best_gain) break;
        gain.first -= zones.CountSharing(to, staying);
        if (gain <= best_gain || Contains(all, to)) continue;
        best = ReplicaMove{shard, from, to};
        best_gain = gain;
      }
    }
  }
  return best;
}

}  // namespace paramo
