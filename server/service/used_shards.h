// The shards of which a server has had a replica since it started. On a large
// cluster these are few of all shards, and periodic work visits only these.
#pragma once

#include <vector>

#include "absl/container/flat_hash_set.h"
#include "common/base/mutex.h"

namespace paramo {

class Shard;

// A shard stays listed after its replica has moved.
// Threads: any.
class UsedShards {
 public:
  void Add(Shard* shard) {
    MutexLock lock(mu_);
    if (known_.insert(shard).second) list_.push_back(shard);
  }

  // Returns the shards in the order in which they were added.
  std::vector<Shard*> List() const {
    MutexLock lock(mu_);
    return list_;
  }

 private:
  mutable Mutex mu_;
  std::vector<Shard*> list_ ABSL_GUARDED_BY(mu_);
  absl::flat_hash_set<const Shard*> known_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
