// What a server tells the coordinator about its damaged replicas.
#pragma once

#include <set>
#include <string>

#include "common/base/ids.h"

namespace paramo {

struct Damage {
  std::set<ShardId> shards;
  std::string cause;  // of one of them, for people

  void Add(const Damage& other) {
    if (other.shards.empty()) return;
    if (shards.empty()) cause = other.cause;
    shards.insert(other.shards.begin(), other.shards.end());
  }
};

}  // namespace paramo
