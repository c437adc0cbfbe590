// What the coordinator knows about its servers and shards. ReplicaSets records
// these facts, and the Rebalancer reads them.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "absl/time/time.h"
#include "server/coordinator/placement/progress_judge.h"
#include "server/coordinator/placement/replica_counts.h"
#include "server/coordinator/placement/replica_set.h"

namespace paramo {

// See StorageReport in control.proto.
struct StorageNews {
  struct Copy {
    int64_t bytes = 0;
    HistoryId history = 0;
    Lsn lsn = 0;
    int64_t staged_bytes = 0;
    Lsn catch_up_lsn = 0;
    int64_t catch_up_bytes = 0;
    std::optional<int64_t> memory_bytes = {};
  };
  int64_t capacity_bytes = 0;
  int64_t free_bytes = 0;
  bool disk_full = false;
  int64_t memory_bytes = 0;
  std::map<ShardId, Copy> copies;
};

struct ServerFacts {
  std::optional<uint64_t> incarnation;  // when up
  bool late = false;                    // does not answer probes
  bool out_of_reach = false;            // and is taken for dead
  bool drained = false;
  bool stopping = false;
  int flaps = 0;  // times it went down lately
  absl::Duration flapped_at = -absl::InfiniteDuration();
  absl::Duration held_down_until = -absl::InfiniteDuration();
  std::set<ShardId> damaged;
  // Empty while nothing is known of its disk.
  std::optional<StorageNews> storage;
  // Set from a registration or an election until the next report.
  std::optional<absl::Duration> unreported_since;
  // When its replicas joined, while its report may still be from before that.
  std::map<ShardId, absl::Duration> joined_at;

  bool IsUp() const { return incarnation && !out_of_reach; }
  // Nothing waits for a server that is drained and down.
  bool IsRetired() const { return drained && !incarnation; }
  bool TakesShards() const { return IsUp() && !drained && !stopping; }
  bool IsFull() const { return storage && storage->disk_full; }
};

struct ClusterFacts {
  ClusterFacts(uint32_t shard_count, uint32_t wanted,
               const ProgressTimes& times)
      : replicas(wanted), sets(shard_count), progress(times) {}

  // An unknown server is down.
  const ServerFacts& Of(uint32_t server) const;
  ServerLife LifeOf(uint32_t server) const {
    return {server, Of(server).incarnation.value_or(0)};
  }
  bool IsUp(const ServerLife& life) const;
  bool HasStopped(ShardId shard, const ServerLife& life) const {
    return stopped.contains({shard, life});
  }
  // Up, and its replica is neither stopped nor outdated.
  bool IsLive(ShardId shard, const ServerLife& life) const {
    return IsUp(life) && !HasStopped(shard, life) &&
           !sets[shard].outdated.contains(life.server);
  }
  // Live, and there to stay.
  bool IsUseful(ShardId shard, const ServerLife& life) const {
    return IsLive(shard, life) && !Of(life.server).drained;
  }
  bool CanTakeOver(ShardId shard, const ServerLife& life) const;
  bool CanReplicate(uint32_t server) const;
  bool CanLearn(const ReplicaSet& set, uint32_t server) const;
  // Whether the server could become a learner of the shard, if it has room.
  bool CanReceive(ShardId shard, const ReplicaSet& set, uint32_t server) const;

  // These count in-sync replicas.
  size_t CountLive(ShardId shard, const ReplicaSet& set) const;
  size_t CountUseful(ShardId shard, const ReplicaSet& set) const;
  int CountWorkingLinks(const ReplicaSet& set, uint32_t server) const;
  // Includes the learners.
  std::vector<uint32_t> UsefulServers(ShardId shard,
                                      const ReplicaSet& set) const;
  // Whether the shard has all its replicas, and only on servers that stay.
  bool IsWhole(ShardId shard, const ReplicaSet& set) const;

  size_t replicas;                          // wanted for each shard
  std::vector<ReplicaSet> sets;             // by shard
  ReplicaCounts counts;                     // of `sets`
  std::map<uint32_t, ServerFacts> servers;  // up or down
  std::set<std::pair<ShardId, ServerLife>> stopped;
  ProgressJudge progress;
};

}  // namespace paramo
