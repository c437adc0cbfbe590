// Applies later erasures to tables that were restored only to be read.
// See docs/internals/erasure.md.
#pragma once

#include <map>
#include <memory>
#include <string>
#include <vector>

#include "paramo/cluster.h"

namespace paramo::client {

// Errors: those of the store and the cluster. Threads: one. Blocks.
class ErasureFollower {
 public:
  // `tables` maps names in the snapshot to those in the cluster. The cluster
  // must exist during each Sweep, and the snapshot need not.
  static Result<std::unique_ptr<ErasureFollower>> Open(
      Cluster& cluster, const std::string& snapshot, const std::string& url,
      const std::map<std::string, std::string>& tables);
  virtual ~ErasureFollower() = default;

  // Deletes the rows of the keys that the store has got since the last call.
  // Returns the reasons why keys may be missing.
  // Cost: one listing of the store; with new keys, one of their table's keys.
  virtual Result<std::vector<std::string>> Sweep() = 0;
};

}  // namespace paramo::client
