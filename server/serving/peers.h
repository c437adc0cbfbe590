// The connections over which a serving process forwards requests.
#pragma once

#include <cstdint>
#include <deque>
#include <string>
#include <vector>

#include "client/loading/sharding.h"
#include "common/serving/replica_set.h"

namespace paramo::serving {

// Threads: any.
class Peers {
 public:
  // Entry i of `addresses` holds shard i % sharding.count, and entry `self` is
  // this replica. A single shard needs no addresses.
  Peers(const std::vector<std::string>& addresses, size_t self,
        Sharding sharding, const tls::CredentialsPtr& tls);

  const Sharding& sharding() const { return sharding_; }
  // This process's entry, or "" if there are no addresses.
  const std::string& own_address() const { return own_address_; }
  ReplicaSet& OfShard(uint32_t shard) { return shards_[shard]; }

 private:
  const Sharding sharding_;
  const std::string own_address_;
  std::deque<ReplicaSet> shards_;
};

}  // namespace paramo::serving
