#include "common/health/zone_check.h"

#include <algorithm>
#include <cstdint>
#include <set>
#include <tuple>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/health/shard_health.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::health {
namespace {

struct ZoneLayout {
  size_t servers = 0;  // with those that have no zone
  std::map<std::string, std::set<uint32_t>> zones;
};

// Has no zones if there is nothing to examine.
ZoneLayout LayoutOf(const v1::ClusterState& state) {
  ZoneLayout layout;
  for (const v1::Server& server : state.servers()) {
    if (server.drained()) continue;
    ++layout.servers;
    if (!server.zone().empty()) layout.zones[server.zone()].insert(server.id());
  }
  const bool is_placed = !state.shards().empty() && state.shards(0).epoch() > 0;
  if (layout.zones.size() < 2 || state.replicas() < 2 || !is_placed) return {};
  return layout;
}

// Empty if training would go on without the servers in `zone`. Shards that lack
// a replica already are the subject of another check.
std::string WhyCritical(const v1::ClusterState& state, size_t servers,
                        const std::set<uint32_t>& zone) {
  if (2 * zone.size() > servers) {
    return absl::StrCat("it has ", zone.size(), " of ", servers,
                        " servers, and failover needs half of them");
  }
  const auto stopped =
      std::ranges::count_if(state.shards(), [&](const v1::Shard& shard) {
        const auto left =
            std::ranges::count_if(shard.in_sync(), [&](const v1::Replica& one) {
              return !zone.contains(one.server());
            });
        return std::cmp_greater_equal(shard.in_sync_size(), state.replicas()) &&
               std::cmp_less(left, std::max(shard.min_insync(), 1U));
      });
  if (stopped == 0) return "";
  return absl::StrCat(stopped, " of ", state.shards_size(),
                      " shards would have too few replicas for pushes");
}

// As in the coordinator's placement, a host counts once in each of its zones,
// and a server whose host is unknown shares it with no other.
using HostKey = std::tuple<std::string, std::string, uint32_t>;

// Of the servers that are up and stay, by id.
std::map<uint32_t, HostKey> MapHosts(const v1::ClusterState& state) {
  std::map<uint32_t, HostKey> hosts;
  for (const v1::Server& server : state.servers()) {
    if (server.drained() || !IsUpAndReachable(server)) continue;
    hosts[server.id()] = {server.zone(), server.host(),
                          server.host().empty() ? server.id() : 0};
  }
  return hosts;
}

// Whether the shard's replicas use fewer hosts than they could.
bool SharesHostNeedlessly(const v1::Shard& shard,
                          const std::map<uint32_t, HostKey>& hosts,
                          size_t hosts_wanted) {
  std::set<HostKey> used;
  size_t replicas = 0;
  for (const v1::Replica& replica : shard.in_sync()) {
    const auto found = hosts.find(replica.server());
    if (found == hosts.end()) continue;
    used.insert(found->second);
    ++replicas;
  }
  return used.size() < std::min(replicas, hosts_wanted);
}

Finding FindCriticalHosts(const v1::ClusterState& state) {
  size_t servers = 0;
  std::map<std::string, std::set<uint32_t>> hosts;
  for (const v1::Server& server : state.servers()) {
    if (server.drained()) continue;
    ++servers;
    if (!server.host().empty()) hosts[server.host()].insert(server.id());
  }
  Finding finding = Good("replicas use as many as they can");
  for (const auto& [name, ids] : hosts) {
    std::string why = WhyCritical(state, servers, ids);
    if (why.empty()) continue;
    const auto first =
        std::ranges::find(state.servers(), *ids.begin(), &v1::Server::id);
    AddProblem(finding, Verdict::kCare,
               absl::StrCat("losing the host of server ",
                            Printable(first->name()), " would stop training"),
               {std::move(why)},
               "give the hosts equally many servers; three replicas need three "
               "hosts");
  }
  return finding;
}

std::string AdviseOnSharedHosts(const v1::PendingMoves& moves) {
  if (moves.without_room() > 0) {
    return "add disk space or servers on the other hosts, until they have room "
           "for one replica of every shard";
  }
  return moves.replicas() > 0
             ? "wait until rebalancing has separated them"
             : "rebalancing separates them, unless the coordinator's "
               "--balance-after is 0";
}

}  // namespace

std::map<std::string, std::string> FindCriticalZones(
    const v1::ClusterState& state) {
  const ZoneLayout layout = LayoutOf(state);
  std::map<std::string, std::string> critical;
  for (const auto& [name, zone] : layout.zones) {
    std::string why = WhyCritical(state, layout.servers, zone);
    if (!why.empty()) critical[name] = std::move(why);
  }
  return critical;
}

Result Zones(const Observation& seen) {
  if (LayoutOf(seen.state).zones.empty()) return std::nullopt;
  Finding finding = Good("the layout allows for the loss of any one");
  for (const auto& [zone, why] : FindCriticalZones(seen.state)) {
    AddProblem(
        finding, Verdict::kCare,
        absl::StrCat("losing zone ", Printable(zone), " would stop training"),
        {why},
        seen.state.moves().without_room() > 0
            ? "add disk space or servers in the other zones, until each zone "
              "has room for one replica of every shard"
            : "give the zones equally many servers; three replicas need three "
              "zones");
  }
  return finding;
}

Result CheckHosts(const Observation& seen) {
  const v1::ClusterState& state = seen.state;
  const std::map<uint32_t, HostKey> hosts = MapHosts(state);
  // Zones on a single host, and servers of unknown hosts, are not examined.
  std::set<std::string> names;
  std::set<HostKey> distinct;
  for (const auto& [id, host] : hosts) {
    names.insert(std::get<1>(host));
    distinct.insert(host);
  }
  if (names.size() < 2 || state.replicas() < 2) return std::nullopt;
  const size_t wanted = std::min<size_t>(distinct.size(), state.replicas());
  const auto sharing =
      std::ranges::count_if(state.shards(), [&](const v1::Shard& shard) {
        return SharesHostNeedlessly(shard, hosts, wanted);
      });
  if (sharing == 0) return FindCriticalHosts(state);
  return Finding{"", Verdict::kCare,
                 absl::StrCat(sharing, " of ", state.shards_size(),
                              " shards have several replicas on one host, "
                              "although another host is up"),
                 AdviseOnSharedHosts(state.moves())};
}

}  // namespace paramo::health
