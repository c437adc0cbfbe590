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
// name that server, and has all its replicas on healthy ones. If the
// coordinator discards the copy, enough replicas for pushes suffice. A drained
// server keeps its copies.
bool IsCopyUnneeded(const v1::ClusterState& state, ShardId shard,
                    uint32_t server);

// What the last heartbeat says about the cluster state. Threads: any.
class StateConfirmation {
 public:
  void Note(uint64_t newest_version, absl::Duration sent_at);
  // Whether a recent heartbeat was answered at all.
  bool IsRecent(const v1::ClusterState& state, absl::Duration now) const;
  // Whether the coordinator had no newer state at the last heartbeat.
  bool IsNewest(const v1::ClusterState& state) const;

 private:
  mutable Mutex mu_;
  uint64_t version_ ABSL_GUARDED_BY(mu_) = 0;
  absl::Duration sent_at_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
};

// Remembers since when each copy has been unneeded. Time counts only while one
// coordinator keeps answering heartbeats. Threads: one.
class LeftoverAges {
 public:
  explicit LeftoverAges(const StateConfirmation& confirmation)
      : confirmation_(confirmation) {}

  // Call this regularly. Returns whether to delete the copy now.
  bool Observe(const v1::ClusterState& state, ShardId shard, uint32_t server,
               absl::Duration now);

 private:
  struct Since {
    Epoch epoch = 0;
    absl::Duration time;
  };

  const StateConfirmation& confirmation_;
  std::map<ShardId, Since> unneeded_;
  uint64_t run_ = 0;  // of the coordinator
  absl::Duration contact_since_ = -absl::InfiniteDuration();
};

// Deletes one copy at a time, on its own thread. The shards outlive this class.
// Threads: any.
class LeftoverCopies {
 public:
  LeftoverCopies(const UsedShards& used, const StateConfirmation& confirmation,
                 uint32_t server, const Clock& clock);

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
