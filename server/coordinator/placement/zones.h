// The servers' failure domains: zones, and the hosts within them.
#pragma once

#include <compare>
#include <cstdint>
#include <map>
#include <string>
#include <utility>
#include <vector>

namespace paramo {

// Domains nest. A host whose servers have no zone is a zone of its own, and a
// host with servers of several zones counts as one host in each. A server whose
// host is unknown shares it with no other.
class Zones {
 public:
  enum class Level { kZone, kHost };

  // What a server has in common with some others. Less is better.
  struct Sharing {
    bool shares_zone = false;
    bool shares_host = false;
    int in_zone = 0;
    int on_host = 0;

    friend auto operator<=>(const Sharing&, const Sharing&) = default;
  };

  // The domains that some servers use. More is better.
  struct Spread {
    size_t zones = 0;
    size_t hosts = 0;

    friend auto operator<=>(const Spread&, const Spread&) = default;
  };

  // `zone` and `host` are empty if unknown. Returns whether the
  // server's domains have changed.
  bool Set(uint32_t server, const std::string& zone, const std::string& host);
  bool HasNamedZone(uint32_t server) const {
    return PlaceOf(server).has_named_zone;
  }
  // A number that only the servers of the same domain have.
  uint64_t Of(uint32_t server, Level level) const;
  // Compares `server` with the other ones among `servers`.
  Sharing ComputeSharing(uint32_t server,
                         const std::vector<uint32_t>& servers) const;
  // Counts at most `replicas` domains on each level.
  Spread ComputeSpread(const std::vector<uint32_t>& servers,
                       size_t replicas) const;
  // Returns how many of `servers` each of their domains has, the largest first.
  std::vector<int> ComputeSizes(const std::vector<uint32_t>& servers,
                                Level level) const;

 private:
  struct Place {
    uint64_t zone = 0;
    uint64_t host = 0;
    bool has_named_zone = false;

    friend bool operator==(const Place&, const Place&) = default;
  };

  Place PlaceOf(uint32_t server) const;
  uint64_t Number(const std::string& zone, const std::string& host);

  std::map<std::pair<std::string, std::string>, uint64_t> numbers_;
  std::map<uint32_t, Place> places_;  // by server
};

}  // namespace paramo
