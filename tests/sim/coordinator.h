// The coordinator as a process: the real ReplicaSets, its store, who is alive.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <vector>

#include "server/coordinator/placement/replica_sets.h"
#include "server/replication/config.h"
#include "tests/sim/loop.h"

namespace paramo::sim {

class World;

// What servers learn about each other with the cluster state.
struct Standings {
  std::set<uint32_t> alive;  // up and within reach
  std::set<uint32_t> sick;   // stalled or isolated

  friend bool operator==(const Standings&, const Standings&) = default;
};

class Coordinator {
 public:
  Coordinator(World& world, uint32_t shards, uint32_t replicas,
              uint32_t servers);

  void Start();
  void Kill();
  void Pause(Micros until) { paused_until_ = until; }
  bool alive() const { return sets_ != nullptr; }
  std::function<void()> Inside(std::function<void()> run);

  void Hear(const ServerLife& life, uint64_t version, const ProgressNews& news,
            const std::map<ShardId, CopyPosition>& copies);
  // A client has failed to reach the server for `waited`.
  void HearOfSilence(uint32_t server, Micros waited);
  void Told(const ReplicaReport& report, bool has_final_files);
  // An operator's order; whether it changed anything.
  bool Transfer(ShardId shard, uint32_t server);
  void SetDrained(uint32_t server, bool drained);
  // 0: begin empty.
  bool PromoteUnsafely(ShardId shard, uint32_t server);

  // What the store has.
  const ReplicaSet& stored(ShardId shard) const { return store_[shard]; }
  const CommitPosition& stored_committed(ShardId shard) const {
    return committed_[shard];
  }
  uint32_t replicas() const { return options_.replicas; }
  const Standings& standings() const { return standings_; }
  bool Offline(ShardId shard) const;

 private:
  void Tick();
  void FindSilent(Micros stalled);
  void Probe(Micros stalled);
  void UpdateStandings();
  void Commit();
  void Publish();
  void After(Micros delay, std::function<void()> run);

  World& world_;
  ReplicaSetsOptions options_;

  // Durable.
  std::vector<ReplicaSet> store_;
  std::vector<CommitPosition> committed_;
  std::map<uint32_t, uint64_t> incarnations_;  // newest of each server
  std::set<uint32_t> drained_;
  uint64_t version_ = 0;

  // Of the process.
  int life_ = 0;
  Micros paused_until_ = 0;
  std::unique_ptr<ReplicaSets> sets_;
  std::map<ServerLife, Micros> last_heard_;
  std::map<ServerLife, Micros> last_answer_;  // to a probe
  Standings standings_;
  Micros ticked_at_ = 0;
  bool committing_ = false;
};

}  // namespace paramo::sim
