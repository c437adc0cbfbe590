// Drives ReplicaSets as healthy servers would, and checks after every tick what
// must hold while shards move.
#pragma once

#include <gtest/gtest.h>

#include <algorithm>
#include <map>
#include <memory>
#include <random>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "server/coordinator/placement/move_budget.h"
#include "server/coordinator/placement/replica_sets.h"

namespace paramo {

class PlacedCluster {
 public:
  static constexpr absl::Duration kTick = absl::Milliseconds(200);

  // Counts by server, for the servers that are up and not drained.
  struct Load {
    std::map<uint32_t, int> led;
    std::map<uint32_t, int> held;
    std::map<uint32_t, int> peers;
    // The most of its shards that one other server would take over.
    std::map<uint32_t, int> inherited;
  };
  // Since the last call of TakeWork.
  struct Work {
    int copies = 0;
    int transfers = 0;
    int ticks = 0;              // until the last change
    int copies_at_once = 0;     // the most in the cluster
    int copies_per_server = 0;  // the most that one sent or received at once
    int held_max = 0;           // by any server, with learners
  };

  // Server N is in zone N modulo `zones`, unless `zones` is 0.
  PlacedCluster(uint32_t shards, uint32_t replicas, uint32_t servers,
                uint32_t zones, uint32_t seed = 1)
      : zones_(zones), random_(seed) {
    options_.shard_count = shards;
    options_.replicas = replicas;
    options_.servers_expected = servers;
    options_.balance_after = absl::Seconds(1);
    sets_ = std::make_unique<ReplicaSets>(options_);
    Add(servers);
    Store();
  }

  const ReplicaSets& sets() const { return *sets_; }
  HandoverTurns& handover_turns() { return sets_->handover_turns(); }
  const std::set<uint32_t>& servers() const { return servers_; }
  const std::map<uint32_t, uint32_t>& copysets() const { return copysets_; }

  void Add(uint32_t count) {
    for (uint32_t i = 0; i < count; ++i) Start(++newest_);
  }
  void Start(uint32_t server) {
    servers_.insert(server);
    Register(server);
  }
  void Drain(uint32_t server) {
    servers_.erase(server);
    drained_.insert(server);
    sets_->SetDrained(server, true);
  }
  void Kill(uint32_t server) {
    servers_.erase(server);
    sets_->ServerDown(Life(server), now_);
    has_failure_ = true;
  }

  // A new coordinator continues from the store.
  void RestartCoordinator() {
    sets_ = std::make_unique<ReplicaSets>(options_);
    for (ShardId shard = 0; shard < stored_.size(); ++shard) {
      sets_->Load(shard, stored_[shard]);
    }
    for (const auto* ids : {&servers_, &drained_}) {
      for (const uint32_t id : *ids) {
        sets_->LoadServer(id, drained_.contains(id), copysets_[id]);
        Register(id);
      }
    }
    sets_->Resume();
  }

  // Release 0.6.0 spread each server's backups over all others, and stored no
  // copysets.
  void ScatterAsRelease060() {
    const std::vector<uint32_t> ids(servers_.begin(), servers_.end());
    for (size_t shard = 0; shard < stored_.size(); ++shard) {
      ReplicaSet& set = stored_[shard];
      set.primary = ids[shard % ids.size()];
      set.in_sync = {Life(set.primary)};
      for (size_t next = shard + shard / ids.size();
           set.in_sync.size() < options_.replicas; ++next) {
        const ServerLife backup = Life(ids[next % ids.size()]);
        if (std::ranges::contains(set.in_sync, backup)) continue;
        set.in_sync.push_back(backup);
        if (CountZones(set) <
            std::min(set.in_sync.size(), CountUsableZones())) {
          set.in_sync.pop_back();
        }
      }
    }
    copysets_.clear();
    RestartCoordinator();
  }

  // Each copy ends with probability 1/2 in a tick.
  void Tick() {
    sets_->Tick(now_ += kTick);
    ++ticks_;
    Store();
    for (ShardId shard = 0; shard < stored_.size(); ++shard) Report(shard);
    Store();
  }

  // Ticks until nothing has changed for longer than any wait.
  void Settle() {
    for (const int start = ticks_;
         ticks_ < std::max(start, changed_at_) + 18;) {
      ASSERT_LT(ticks_ - start, 3000) << "the moves do not end";
      Tick();
    }
    has_failure_ = false;
    EXPECT_EQ(sets_->CountMoves(), PendingMoves());
    for (const ReplicaSet& set : stored_) {
      ASSERT_EQ(set.in_sync.size(), options_.replicas);
      ASSERT_EQ(CountZones(set), CountUsableZones());
    }
  }

  Work TakeWork() {
    work_.ticks = std::max(0, changed_at_ - std::exchange(taken_at_, ticks_));
    return std::exchange(work_, {});
  }

  Load ComputeLoad() const {
    Load load;
    std::map<uint32_t, std::set<uint32_t>> peers;
    std::map<std::pair<uint32_t, uint32_t>, int> backed;
    for (const ReplicaSet& set : stored_) {
      ++load.led[set.primary];
      for (const ServerLife& one : set.in_sync) {
        ++load.held[one.server];
        for (const auto& other : set.in_sync) {
          if (other != one) peers[one.server].insert(other.server);
        }
      }
      int* fewest = nullptr;
      for (const ServerLife& one : set.in_sync) {
        int& taken = backed[{set.primary, one.server}];
        if (one.server == set.primary || (fewest && *fewest <= taken)) continue;
        fewest = &taken;
      }
      int& most = load.inherited[set.primary];
      if (fewest != nullptr) most = std::max(most, ++*fewest);
    }
    for (const uint32_t id : servers_) {
      load.led.try_emplace(id);
      load.held.try_emplace(id);
      load.peers[id] = static_cast<int>(peers[id].size());
    }
    return load;
  }

  static int Most(const std::map<uint32_t, int>& counts) {
    int most = 0;
    for (const auto& [server, count] : counts) most = std::max(most, count);
    return most;
  }
  static int Spread(const std::map<uint32_t, int>& counts) {
    int least = Most(counts);
    for (const auto& [server, count] : counts) least = std::min(least, count);
    return Most(counts) - least;
  }

 private:
  static ServerLife Life(uint32_t server) { return {server, server * 10}; }
  uint32_t ZoneOf(uint32_t id) const { return zones_ == 0 ? id : id % zones_; }

  void Register(uint32_t server) {
    if (zones_ != 0) sets_->SetZone(server, std::to_string(ZoneOf(server)));
    sets_->ServerUp(Life(server), now_);
  }

  size_t CountZones(const ReplicaSet& set) const {
    std::set<uint32_t> zones;
    for (const ServerLife& life : set.in_sync) {
      zones.insert(ZoneOf(life.server));
    }
    return zones.size();
  }
  size_t CountUsableZones() const {
    std::set<uint32_t> zones;
    for (const uint32_t id : servers_) zones.insert(ZoneOf(id));
    return std::min<size_t>(zones.size(), options_.replicas);
  }
  bool IsUp(uint32_t id) const {
    return servers_.contains(id) || drained_.contains(id);
  }

  // Answers a fence, asks to drop a dead backup, or lets a learner join.
  void Report(ShardId shard) {
    using enum ReplicaNews::Kind;
    const ReplicaSet& set = stored_[shard];
    const auto tell = [&](ReplicaNews::Kind kind, uint32_t from,
                          ServerLife peer) {
      ReplicaNews news;
      news.kind = kind;
      news.shard = shard;
      news.from = Life(from);
      news.epoch = set.epoch;
      news.peer = peer;
      sets_->OnNews(news, now_);
    };
    for (const ServerLife& life : set.in_sync) {
      if (set.fencing && IsUp(life.server)) tell(kFenced, life.server, {});
      if (!set.fencing && !IsUp(life.server)) tell(kDrop, set.primary, life);
    }
    if (!set.fencing && !set.learners.empty() && random_() % 2 == 0) {
      tell(kJoin, set.primary, set.learners[0]);
    }
  }

  void Store() {
    for (const auto& [id, copyset] : sets_->TakeReassigned()) {
      copysets_[id] = copyset;
    }
    const std::set<ShardId> changed = sets_->TakeChanged();
    if (changed.empty()) return;
    changed_at_ = ticks_;
    stored_.resize(options_.shard_count);
    for (const ShardId shard : changed) {
      const ReplicaSet& set = sets_->sets()[shard];
      if (stored_[shard].epoch != 0) CheckChange(stored_[shard], set);
      stored_[shard] = set;
    }
    NoteCopies();
  }

  void CheckChange(const ReplicaSet& before, const ReplicaSet& set) {
    work_.transfers += before.primary != 0 && set.primary != 0 &&
                       set.primary != before.primary;
    for (const ServerLife& learner : set.learners) {
      work_.copies += !std::ranges::contains(before.learners, learner);
    }
    if (has_failure_) return;
    EXPECT_GE(set.in_sync.size(), options_.replicas);
    EXPECT_GE(CountZones(set),
              std::min(CountZones(before), CountUsableZones()));
  }

  void NoteCopies() {
    std::vector<int> sent(newest_ + 1), received = sent, held = sent;
    int copies = 0;
    for (const ReplicaSet& set : stored_) {
      for (const ServerLife& life : set.in_sync) ++held[life.server];
      for (const ServerLife& life : set.learners) {
        ++copies;
        ++sent[set.primary];
        ++received[life.server];
        ++held[life.server];
      }
    }
    work_.copies_at_once = std::max(work_.copies_at_once, copies);
    work_.copies_per_server =
        std::max({work_.copies_per_server, std::ranges::max(sent),
                  std::ranges::max(received)});
    work_.held_max = std::max(work_.held_max, std::ranges::max(held));
  }

  const uint32_t zones_;
  std::mt19937 random_;
  ReplicaSetsOptions options_;
  std::unique_ptr<ReplicaSets> sets_;
  absl::Duration now_ = absl::Seconds(1000);

  uint32_t newest_ = 0;
  std::set<uint32_t> servers_;  // up and not drained
  std::set<uint32_t> drained_;
  bool has_failure_ = false;  // since the last Settle

  std::vector<ReplicaSet> stored_;
  std::map<uint32_t, uint32_t> copysets_;

  int ticks_ = 0;
  int changed_at_ = 0;
  int taken_at_ = 0;
  Work work_;
};

}  // namespace paramo
