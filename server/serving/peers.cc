#include "server/serving/peers.h"

#include <utility>

namespace paramo::serving {

Peers::Peers(const std::vector<std::string>& addresses, size_t self,
             Sharding sharding, const tls::CredentialsPtr& tls)
    : sharding_(sharding),
      own_address_(self < addresses.size() ? addresses[self] : "") {
  std::vector<std::vector<std::string>> by_shard(sharding.count);
  for (size_t i = 0; i < addresses.size(); ++i) {
    if (i != self) by_shard[i % sharding.count].push_back(addresses[i]);
  }
  for (auto& shard : by_shard) shards_.emplace_back(std::move(shard), tls);
}

}  // namespace paramo::serving
