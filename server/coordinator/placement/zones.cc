#include "server/coordinator/placement/zones.h"

#include <algorithm>
#include <functional>

namespace paramo {
namespace {

// The number of a domain that can have no other server.
uint64_t OwnDomain(uint32_t server) { return uint64_t{1} << 32 | server; }

}  // namespace

bool Zones::Set(uint32_t server, const std::string& zone,
                const std::string& host) {
  Place place;
  place.has_named_zone = !zone.empty();
  place.host = host.empty() ? OwnDomain(server) : Number(zone, host);
  place.zone = place.has_named_zone ? Number(zone, /*host=*/"") : place.host;
  const bool has_changed = place != PlaceOf(server);
  places_[server] = place;
  return has_changed;
}

uint64_t Zones::Number(const std::string& zone, const std::string& host) {
  return numbers_.try_emplace({zone, host}, numbers_.size()).first->second;
}

Zones::Place Zones::PlaceOf(uint32_t server) const {
  const auto found = places_.find(server);
  if (found != places_.end()) return found->second;
  return {.zone = OwnDomain(server), .host = OwnDomain(server)};
}

uint64_t Zones::Of(uint32_t server, Level level) const {
  const Place place = PlaceOf(server);
  return level == Level::kZone ? place.zone : place.host;
}

Zones::Sharing Zones::ComputeSharing(
    uint32_t server, const std::vector<uint32_t>& servers) const {
  const Place own = PlaceOf(server);
  Sharing sharing;
  if (own.zone == OwnDomain(server)) return sharing;
  for (const uint32_t other : servers) {
    if (other == server) continue;
    const Place place = PlaceOf(other);
    sharing.in_zone += place.zone == own.zone;
    sharing.on_host += place.host == own.host;
  }
  sharing.shares_zone = sharing.in_zone > 0;
  sharing.shares_host = sharing.on_host > 0;
  return sharing;
}

Zones::Spread Zones::ComputeSpread(const std::vector<uint32_t>& servers,
                                   size_t replicas) const {
  const auto count = [&](Level level) {
    return std::min(ComputeSizes(servers, level).size(), replicas);
  };
  return {.zones = count(Level::kZone), .hosts = count(Level::kHost)};
}

std::vector<int> Zones::ComputeSizes(const std::vector<uint32_t>& servers,
                                     Level level) const {
  std::vector<uint64_t> domains(servers.size());
  std::ranges::transform(servers, domains.begin(),
                         [&](uint32_t server) { return Of(server, level); });
  std::sort(domains.begin(), domains.end());
  std::vector<int> sizes;
  for (size_t i = 0; i < domains.size(); ++i) {
    if (i == 0 || domains[i] != domains[i - 1]) sizes.push_back(0);
    ++sizes.back();
  }
  std::sort(sizes.begin(), sizes.end(), std::greater());
  return sizes;
}

}  // namespace paramo
