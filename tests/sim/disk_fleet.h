// Servers reduced to their disks, driven by the real ReplicaSets. A step is one
// second. Rows have sizes and log positions, but no contents.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <random>
#include <string>
#include <vector>

#include "server/coordinator/placement/replica_sets.h"

namespace paramo::sim {

class DiskFleet {
 public:
  struct Copy {
    int64_t bytes = 0;
    Lsn lsn = 0;
    int64_t staged = 0;
    Epoch staged_term = 0;
    int unneeded_for = 0;  // seconds
  };
  struct Disk {
    int64_t capacity = 0;
    int64_t memory = int64_t{1} << 40;
    bool reports_memory = true;  // of its copies, unlike a server of 0.11.0
    std::string zone;
    std::string host;
    uint64_t incarnation = 1;
    bool up = false;
    bool stopping = false;
    bool drained = false;
    bool full = false;
    std::map<ShardId, Copy> copies;

    int64_t size() const { return capacity * 8 / 7; }  // with the log's share
    int64_t Used() const;
  };
  // These may change at any time.
  struct Load {
    int64_t growth = 0;           // bytes per second and shard
    int64_t copy_rate = 100'000;  // bytes per second and copy
    Lsn log_seconds = 300;        // that a primary keeps
    int64_t fixed_memory = 0;     // of a copy, besides its rows
  };
  struct Tally {
    int checkpoints = 0;  // completed
    int catch_ups = 0;
    int cancelled = 0;
    int discarded = 0;
  };

  DiskFleet(const ReplicaSetsOptions& options, uint64_t seed);

  // Returns the new server's number, counting from 1.
  uint32_t Add(int64_t capacity, const std::string& zone = "",
               const std::string& host = "");
  void Start(uint32_t server);
  void Crash(uint32_t server);
  void Stop(uint32_t server);  // takes a step for the handover
  void SetDrained(uint32_t server, bool drained);
  void Transfer(ShardId shard, uint32_t server) {
    sets_->Transfer(shard, server).IgnoreError();
  }
  // A new coordinator continues from what the last one has stored.
  void Elect();
  // Adds or deletes rows on the shard's in-sync replicas.
  void Resize(ShardId shard, int64_t bytes);
  void Run(int seconds);
  // Returns false if configurations keep changing.
  bool Settle();

  Load& load() { return load_; }
  Disk& disk(uint32_t server) { return disks_.at(server); }
  const std::map<uint32_t, Disk>& disks() const { return disks_; }
  const ReplicaSets& sets() const { return *sets_; }
  ServerRoom RoomOf(uint32_t server) const;
  int64_t SizeOf(ShardId shard) const { return shards_[shard].bytes; }
  size_t CountLive(const ReplicaSet& set) const;
  // What the copies on the disk would take if all were up to date.
  int64_t SumCurrentSizes(const Disk& one) const;
  int CountHeld(uint32_t server) const;
  int CountLearners() const;
  int CountMissing() const;
  const Tally& tally() const { return tally_; }
  const std::vector<std::string>& violations() const { return violations_; }
  std::string Describe() const;

 private:
  bool IsUp(const ServerLife& life) const;
  void Register(uint32_t server, int64_t capacity);
  void Report(uint32_t server);
  void Decide();
  void CheckAdmission(ShardId shard, uint32_t server);
  void Tell(ReplicaNews::Kind kind, ShardId shard, const ServerLife& from,
            const ServerLife& peer = {});
  void Serve(ShardId shard);
  bool Teach(ShardId shard, uint32_t server);
  void DeleteOldCopies(uint32_t server);
  int64_t RecentGrowth() const;

  ReplicaSetsOptions options_;  // with the current number of replicas
  std::mt19937_64 random_;
  std::unique_ptr<ReplicaSets> sets_;
  std::map<uint32_t, uint32_t> copysets_;
  std::map<uint32_t, Disk> disks_;
  std::vector<Copy> shards_;  // as committed
  Load load_;
  int64_t growth_max_ = 0;
  int64_t fullest_percent_ = 0;
  absl::Duration now_;
  absl::Duration changed_at_;
  Tally tally_;
  std::vector<std::string> violations_;
};

}  // namespace paramo::sim
