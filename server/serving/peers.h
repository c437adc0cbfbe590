// The other replicas of a group.
#pragma once

#include <cstdint>
#include <deque>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "common/serving/replica_set.h"
#include "server/serving/sharding.h"

namespace paramo::serving {

// How far the other replicas are with one version.
struct PeerSurvey {
  // Fails unless each other shard has a replica that has loaded the version.
  absl::Status coverage;
  bool some_lag = false;       // a healthy replica has not loaded it yet
  uint64_t other_version = 0;  // another one that a replica serves, if any
};

// Threads: any.
class Peers {
 public:
  // Entry i of `addresses` holds shard i % sharding.count, and entry `self` is
  // this replica. A single shard needs no addresses.
  Peers(const std::vector<std::string>& addresses, size_t self,
        Sharding sharding, const tls::CredentialsPtr& tls);

  const Sharding& sharding() const { return sharding_; }
  ReplicaSet& OfShard(uint32_t shard) { return shards_[shard]; }

  // Asks all of them. It waits up to a second for one that does not respond.
  PeerSurvey Survey(const std::string& model, uint64_t version);

 private:
  const Sharding sharding_;
  std::deque<ReplicaSet> shards_;
  std::deque<ReplicaSet> others_;  // one replica each
  std::vector<uint32_t> shard_of_other_;
};

}  // namespace paramo::serving
