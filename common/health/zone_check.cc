#include "common/health/zone_check.h"

#include <algorithm>
#include <cstdint>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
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

}  // namespace paramo::health
