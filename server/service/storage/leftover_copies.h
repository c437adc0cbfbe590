// Deletes the copies of shards that have moved to other servers (rule 3.17).
#pragma once

#include <cstdint>
#include <map>
#include <memory>

#include "absl/time/time.h"
#include "common/base/ids.h"
#include "common/base/mutex.h"
#include "common/base/periodic_thread.h"
#include "common/clock/clock.h"
#include "server/service/used_shards.h"

namespace paramo {
namespace v1 {
class ClusterState;
}  // namespace v1

// Returns whether `server` may delete its copy of `shard`: the shard does not
// name that server, and has all its replicas on healthy ones. A drained server
// keeps its copies.
bool IsCopyUnneeded(const v1::ClusterState& state, ShardId shard,
                    uint32_t server);

// Remembers since when each copy has been unneeded. Threads: one.
class LeftoverAges {
 public:
  // Call this regularly. Returns whether to delete the copy now.
  bool Observe(const v1::ClusterState& state, ShardId shard, uint32_t server,
               absl::Duration now);

 private:
  struct Since {
    Epoch epoch = 0;
    absl::Duration time;
  };
  std::map<ShardId, Since> unneeded_;
};

// Deletes one copy at a time, on its own thread. The shards outlive this class.
// Threads: any.
class LeftoverCopies {
 public:
  LeftoverCopies(const UsedShards& used, uint32_t server, const Clock& clock);

  // Takes a state that the shards have been given.
  void SetState(std::shared_ptr<const v1::ClusterState> state);

 private:
  // Returns whether a deletion is under way.
  bool DeleteNext();

  const UsedShards& used_;
  const uint32_t server_;
  const Clock& clock_;
  LeftoverAges ages_;
  Mutex mu_;
  std::shared_ptr<const v1::ClusterState> state_ ABSL_GUARDED_BY(mu_);
  PeriodicThread thread_;
};

}  // namespace paramo
