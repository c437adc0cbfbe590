// Repairs and moves on servers with sizes. `paramo-sim --repairs` runs random
// histories on the same fleet.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "tests/sim/disk_fleet.h"

namespace paramo {
namespace {

class RebalancerTest : public ::testing::Test {
 protected:
  static constexpr int64_t kShard = 1'000'000;  // bytes, and 10 s to copy

  RebalancerTest() {
    options_.shard_count = 24;
    options_.balance_after = absl::Seconds(10);
    options_.crash_grace = absl::Minutes(1);
    options_.restart_grace = absl::Minutes(5);
  }
  void TearDown() override {
    EXPECT_THAT(fleet_->violations(), ::testing::IsEmpty());
    if (HasFailure()) ADD_FAILURE() << fleet_->Describe();
  }

  // The capacities are in shards.
  sim::DiskFleet& Start(const std::vector<int>& capacities,
                        const std::string& zones = "",
                        const std::string& hosts = "") {
    options_.servers_expected = capacities.size();
    fleet_ = std::make_unique<sim::DiskFleet>(options_, /*seed=*/1);
    for (size_t i = 0; i < capacities.size(); ++i) {
      fleet_->Add(capacities[i] * kShard,
                  zones.empty() ? "" : zones.substr(i, 1),
                  hosts.empty() ? "" : hosts.substr(i, 1));
    }
    ResizeAll(kShard);
    fleet_->Run(5);
    return *fleet_;
  }
  void ResizeAll(int64_t bytes) {
    for (ShardId shard = 0; shard < options_.shard_count; ++shard) {
      fleet_->Resize(shard, bytes);
    }
  }
  int CountShardsOnOneHost() {
    int count = 0;
    for (const ReplicaSet& set : fleet_->sets().sets()) {
      std::set<std::string> hosts;
      for (const ServerLife& life : set.in_sync) {
        hosts.insert(fleet_->disk(life.server).host);
      }
      count += hosts.size() == 1;
    }
    return count;
  }
  sim::DiskFleet& StartGrowing(int capacity) {
    options_.replicas = 1;
    options_.adds_second_replica = true;
    return Start({capacity}, "", "a");
  }
  void ExpectWhole() {
    ASSERT_TRUE(fleet_->Settle());
    EXPECT_EQ(fleet_->CountMissing(), 0);
    for (const auto& [id, disk] : fleet_->disks()) EXPECT_FALSE(disk.full);
  }

  ReplicaSetsOptions options_;
  std::unique_ptr<sim::DiskFleet> fleet_;
};

TEST_F(RebalancerTest, OneRebalanceSeparatesReplicasOnceTheHostsAreKnown) {
  sim::DiskFleet& fleet = Start({99, 99, 99, 99});
  for (const uint32_t id : {1, 2, 3, 4}) {
    fleet.disk(id).host = id <= 2 ? "a" : "b";
  }
  const int sharing = CountShardsOnOneHost();
  ASSERT_GT(sharing, 0);
  fleet.Elect();
  ExpectWhole();
  EXPECT_EQ(CountShardsOnOneHost(), 0);
  EXPECT_LE(fleet.tally().checkpoints, sharing + 2);
  for (const uint32_t id : {1, 2, 3, 4}) EXPECT_EQ(fleet.CountHeld(id), 12);
}

TEST_F(RebalancerTest, TheOnlyServerOfAHostHoldsEveryShardWhileTheyFit) {
  sim::DiskFleet& fleet = Start({50, 50, 50, 50}, "", "aaab");
  EXPECT_EQ(fleet.CountHeld(4), 24);
  ResizeAll(2 * kShard);
  ExpectWhole();
  EXPECT_LE(fleet.CountHeld(4), 20);
  EXPECT_GE(fleet.CountHeld(4), 18);
  EXPECT_GT(fleet.sets().CountMoves().without_room, 0);
  ResizeAll(kShard);
  ExpectWhole();
  EXPECT_EQ(CountShardsOnOneHost(), 0);
}

TEST_F(RebalancerTest, RepairsAndDrainsKeepReplicasOnDifferentHosts) {
  sim::DiskFleet& fleet = Start({99, 99, 99, 99}, "zzzz", "aabb");
  fleet.Crash(1);
  fleet.SetDrained(3, true);
  ExpectWhole();
  EXPECT_EQ(CountShardsOnOneHost(), 0);
}

TEST_F(RebalancerTest, ASecondServerBringsTheSecondReplicaWithOneCopyEach) {
  sim::DiskFleet& fleet = StartGrowing(50);
  ExpectWhole();
  EXPECT_EQ(fleet.sets().replicas(), 1);
  fleet.Add(50 * kShard, "", "b");
  ExpectWhole();
  EXPECT_EQ(fleet.sets().replicas(), 2);
  EXPECT_EQ(fleet.tally().checkpoints, 24);
}

TEST_F(RebalancerTest, TheSecondReplicaWaitsUntilAllShardsHaveRoom) {
  sim::DiskFleet& fleet = StartGrowing(30);
  fleet.Add(30 * kShard, "", "b");
  ExpectWhole();
  EXPECT_EQ(fleet.sets().replicas(), 1);
  EXPECT_EQ(fleet.CountHeld(2), 12);
  EXPECT_THAT((std::array{fleet.RoomOf(1).second_replica_obstacle,
                          fleet.RoomOf(2).second_replica_obstacle}),
              ::testing::Contains(ReplicaObstacle::kDisk));
  fleet.Add(30 * kShard, "", "c");
  ExpectWhole();
  EXPECT_EQ(fleet.sets().replicas(), 2);
}

// With their fixed costs, the 24 shards fill the memory of one server.
TEST_F(RebalancerTest, AnAddedServerRelievesMemoryBeforeItBringsAReplica) {
  sim::DiskFleet& fleet = StartGrowing(999);
  fleet.load().fixed_memory = 9 * kShard;
  fleet.disk(1).memory = 240 * kShard;
  fleet.disk(fleet.Add(999 * kShard, "", "b")).memory = 240 * kShard;
  ExpectWhole();
  EXPECT_EQ(fleet.sets().replicas(), 1);
  EXPECT_EQ(fleet.CountHeld(1), 12);
  EXPECT_EQ(fleet.RoomOf(1).second_replica_obstacle, ReplicaObstacle::kMemory);
  fleet.disk(fleet.Add(999 * kShard, "", "c")).memory = 240 * kShard;
  ExpectWhole();
  EXPECT_EQ(fleet.sets().replicas(), 2);
  EXPECT_EQ(fleet.RoomOf(1).second_replica_obstacle, ReplicaObstacle::kNone);
}

// As the only server of its host, it would get a second replica of every shard.
TEST_F(RebalancerTest, ASmallServerGetsNoMoreShardsThanItsMemoryHolds) {
  sim::DiskFleet& fleet = StartGrowing(999);
  fleet.load().fixed_memory = 9 * kShard;
  fleet.disk(fleet.Add(999 * kShard, "", "b")).memory = 50 * kShard;
  fleet.Add(999 * kShard, "", "a");
  ExpectWhole();
  EXPECT_EQ(fleet.sets().replicas(), 1);
  EXPECT_THAT(fleet.CountHeld(2), ::testing::AnyOf(3, 4, 5));
  EXPECT_EQ(fleet.RoomOf(1).second_replica_obstacle, ReplicaObstacle::kNone);
  EXPECT_EQ(fleet.RoomOf(2).second_replica_obstacle, ReplicaObstacle::kMemory);
  // Host a can hold only half of the replicas, so two more hosts are needed.
  fleet.Add(999 * kShard, "", "c");
  fleet.Add(999 * kShard, "", "d");
  ExpectWhole();
  EXPECT_EQ(fleet.sets().replicas(), 2);
  EXPECT_LE(fleet.CountHeld(2), 5);
}

TEST_F(RebalancerTest, TheSecondReplicaWaitsUntilAServerReportsItsMemory) {
  sim::DiskFleet& fleet = StartGrowing(99);
  fleet.disk(1).reports_memory = false;
  fleet.disk(fleet.Add(99 * kShard, "", "b")).reports_memory = false;
  ExpectWhole();
  EXPECT_EQ(fleet.sets().replicas(), 1);
  EXPECT_EQ(fleet.CountHeld(2), 12);
  EXPECT_EQ(fleet.RoomOf(1).second_replica_obstacle,
            ReplicaObstacle::kUnmeasuredMemory);
  fleet.disk(2).reports_memory = true;
  ExpectWhole();
  EXPECT_EQ(fleet.sets().replicas(), 2);
}

TEST_F(RebalancerTest, ALargeServerRelievesACrowdedOneInsteadOfCopyingIt) {
  sim::DiskFleet& fleet = StartGrowing(26);
  fleet.Add(99 * kShard, "", "b");
  ExpectWhole();
  EXPECT_EQ(fleet.sets().replicas(), 1);
  EXPECT_LE(fleet.CountHeld(1), 12);
}

TEST_F(RebalancerTest, ServersThatMayShareADiskCountItsFreeSpaceOnce) {
  sim::DiskFleet& fleet = StartGrowing(40);
  for (int i = 0; i < 2; ++i) fleet.Add(19 * kShard, "", "a");
  fleet.Run(8);
  EXPECT_EQ(fleet.sets().replicas(), 1);
}

// Each server holds 12 shards, and copies may bring it to 14.
TEST_F(RebalancerTest, ReplicasThatFitNowhereWaitForTheReportedSpace) {
  sim::DiskFleet& fleet = Start({22, 22, 22, 22}, "aabb");
  EXPECT_GT(fleet.RoomOf(2).loss_lacking_bytes, 0);
  fleet.Crash(1);
  ASSERT_TRUE(fleet.Settle());
  EXPECT_EQ(fleet.CountMissing(), 12 - 3 * 2);
  for (const uint32_t id : {2, 3, 4}) {
    fleet.disk(id).capacity += fleet.RoomOf(id).lacking_bytes * 3 / 4;
  }
  ExpectWhole();
}

TEST_F(RebalancerTest, TheReportedSpaceLetsAFullClusterGrowAgain) {
  sim::DiskFleet& fleet = Start({18, 19, 20});
  fleet.load().growth = kShard / 100;
  fleet.Run(60);  // the graces have not ended yet
  fleet.load().growth = 0;
  ASSERT_GT(fleet.CountMissing(), 0);
  for (const uint32_t id : {1, 2, 3}) {
    fleet.disk(id).capacity += fleet.RoomOf(id).lacking_bytes * 3 / 4;
  }
  ExpectWhole();
  for (const auto& [id, disk] : fleet.disks()) {
    EXPECT_LT(disk.Used(), disk.capacity * 4 / 5);
  }
}

TEST_F(RebalancerTest, AClusterWithoutAWarningAbsorbsALoss) {
  sim::DiskFleet& fleet = Start({27, 27, 27, 27});
  EXPECT_TRUE(fleet.sets().rebalancer().rooms().empty());
  fleet.Crash(1);
  ExpectWhole();
}

TEST_F(RebalancerTest, BlockedShardsGetRoomFirstAndDoNotWait) {
  options_.replicas = 3;
  sim::DiskFleet& fleet = Start({21, 21, 21, 21, 21});
  fleet.Crash(1);
  fleet.Crash(2);
  fleet.Run(20);
  EXPECT_GT(fleet.tally().checkpoints, 0);
  for (const ReplicaSet& set : fleet.sets().sets()) {
    EXPECT_GE(fleet.CountLive(set), 2u);
  }
}

TEST_F(RebalancerTest, OneAddedServerRelievesEveryCopyset) {
  options_.shard_count = 128;
  sim::DiskFleet& fleet = Start(std::vector(8, 28));
  ASSERT_TRUE(fleet.disk(8).full);
  fleet.Add(28 * kShard);
  ExpectWhole();
}

TEST_F(RebalancerTest, DeletedRowsFreeADiskThatHasOnlyOutdatedCopies) {
  sim::DiskFleet& fleet = Start({100, 23});
  for (ShardId shard = 0; shard < options_.shard_count; ++shard) {
    fleet.Transfer(shard, 1);
  }
  ResizeAll(kShard * 11 / 10);
  ASSERT_TRUE(fleet.Settle());
  ASSERT_EQ(fleet.CountHeld(2), 0);
  EXPECT_EQ(fleet.tally().discarded, 0);
  ResizeAll(kShard * 3 / 4);
  ExpectWhole();
}

TEST_F(RebalancerTest, ASmallerDiskGetsASmallerShareThatStays) {
  sim::DiskFleet& fleet = Start({100, 100, 95, 43});
  EXPECT_EQ(fleet.CountHeld(3), 14);
  EXPECT_EQ(fleet.CountHeld(4), 6);
  for (int turn = 0; turn < 6; ++turn) {
    fleet.disk(4).capacity = (turn % 2 == 0 ? 38 : 50) * kShard;
    ResizeAll(kShard * (1 + turn % 2));
    if (turn == 3) fleet.Elect();
    fleet.Run(60);
  }
  EXPECT_EQ(fleet.tally().checkpoints, 0);
}

TEST_F(RebalancerTest, ARepairAvoidsAServerThatWouldEvictRows) {
  sim::DiskFleet& fleet = Start({100, 100, 100, 100});
  fleet.disk(4).memory = 13 * kShard;
  fleet.Crash(1);
  ExpectWhole();
  EXPECT_LE(fleet.CountHeld(4), 13);
}

TEST_F(RebalancerTest, AServerThatReturnsWithinItsGraceOnlyCatchesUp) {
  options_.shard_count = 64;
  sim::DiskFleet& fleet = Start(std::vector(8, 100));
  for (uint32_t id = 1; id <= 8; ++id) {
    fleet.Crash(id);
    fleet.Run(40);
    EXPECT_EQ(fleet.CountMissing(), 16);
    if (id % 2 == 0) fleet.Elect();
    fleet.Start(id);
    ExpectWhole();
  }
  EXPECT_EQ(fleet.tally().checkpoints, 0);
}

TEST_F(RebalancerTest, TheGraceDoesNotRunWhileMostServersAreDown) {
  options_.shard_count = 64;
  sim::DiskFleet& fleet = Start(std::vector(8, 100));
  for (uint32_t id = 1; id <= 8; ++id) fleet.Crash(id);
  fleet.Run(600);
  fleet.Elect();
  for (uint32_t id = 1; id <= 8; ++id) {
    fleet.Start(id);
    fleet.Run(10);
  }
  ExpectWhole();
  EXPECT_EQ(fleet.tally().checkpoints, 0);
}

TEST_F(RebalancerTest, CrashesAndElectionsDoNotRenewTheGrace) {
  sim::DiskFleet& fleet = Start({100, 100, 100, 100});
  for (int crash = 0; crash < 3; ++crash) {
    EXPECT_EQ(fleet.CountLearners() + fleet.tally().checkpoints, 0);
    fleet.Start(1);
    fleet.Run(4);
    fleet.Crash(1);
    fleet.Run(9);
    fleet.Elect();
    fleet.Run(10);
  }
  fleet.Run(15);
  EXPECT_EQ(fleet.tally().checkpoints, 12);
  fleet.Start(1);  // and gets nothing until it has stayed up for a minute
  fleet.Run(50);
  EXPECT_EQ(fleet.CountLearners() + fleet.CountHeld(1), 0);
  ExpectWhole();
  EXPECT_EQ(fleet.CountHeld(1), 12);
}

// The server stops every three minutes, and its copies take ten.
TEST_F(RebalancerTest, OrderlyRestartsDoNotPostponeARepairForEver) {
  sim::DiskFleet& fleet = Start({100, 100, 100, 100});
  fleet.load() = {.copy_rate = kShard / 600, .log_seconds = 5};
  for (int restart = 0; restart < 6; ++restart) {
    fleet.Stop(1);
    fleet.Run(20);
    fleet.Start(1);
    fleet.Run(160);
  }
  EXPECT_EQ(fleet.CountMissing(), 0);
}

TEST_F(RebalancerTest, AServerThatWasInSyncAgainGetsAWholeRestartGrace) {
  sim::DiskFleet& fleet = Start({100, 100, 100, 100});
  for (int restart = 0; restart < 3; ++restart) {
    fleet.Stop(1);
    fleet.Run(200);
    fleet.Start(1);
    ExpectWhole();
  }
  EXPECT_EQ(fleet.tally().checkpoints, 0);
}

TEST_F(RebalancerTest, ADrainEndsTheGrace) {
  sim::DiskFleet& fleet = Start({100, 100, 100, 100});
  fleet.Crash(1);
  fleet.Run(5);
  EXPECT_EQ(fleet.CountLearners(), 0);
  fleet.SetDrained(1, true);
  fleet.Run(1);
  EXPECT_EQ(fleet.CountLearners(), 12);
}

TEST_F(RebalancerTest, ALateServerReplacesACopyOnlyIfItIsInSyncSooner) {
  struct Case {
    int copied_percent;
    Lsn log_seconds;
    int cancelled;
  };
  for (const Case one : {Case{10, 300, 12}, Case{92, 300, 0}, Case{10, 9, 0}}) {
    sim::DiskFleet& fleet = Start({100, 100, 100, 100});
    fleet.load() = {.copy_rate = kShard / 100, .log_seconds = one.log_seconds};
    fleet.Crash(1);
    fleet.Run(60 + one.copied_percent);
    fleet.Start(1);
    fleet.Run(4);
    EXPECT_EQ(fleet.tally().cancelled, one.cancelled);
    EXPECT_EQ(fleet.CountHeld(1), one.cancelled);
  }
}

TEST_F(RebalancerTest, RestartsAndElectionsCancelNoMove) {
  options_.shard_count = 64;
  sim::DiskFleet& fleet = Start(std::vector(8, 100));
  fleet.load().copy_rate = kShard / 500;
  const uint32_t added = fleet.Add(100 * kShard);
  fleet.Run(20);
  ASSERT_GT(fleet.CountLearners(), 0);
  for (uint32_t id = 1; id < added; ++id) {
    const auto& sets = fleet.sets().sets();
    if (std::ranges::any_of(sets, [&](const ReplicaSet& set) {
          return NamesServer(set.learners, id);
        })) {
      continue;
    }
    fleet.Stop(id);
    fleet.Run(5);
    fleet.Elect();
    fleet.Start(id);
    fleet.Run(20);
  }
  ExpectWhole();
  EXPECT_EQ(fleet.tally().cancelled, 0);
  EXPECT_GE(fleet.CountHeld(added), 14);
}

}  // namespace
}  // namespace paramo
