#include "server/coordinator/placement/handover_turns.h"

#include <gtest/gtest.h>

#include <cstdint>
#include <map>
#include <vector>

#include "tests/unit/server/coordinator/placed_cluster.h"

namespace paramo {
namespace {

class HandoverTurnsTest : public ::testing::Test {
 protected:
  HandoverTurnsTest() { Advance(absl::Hours(1)); }
  void Advance(absl::Duration time) { turns_.Tick(now_ += time); }

  absl::Duration now_;
  HandoverTurns turns_;
};

TEST_F(HandoverTurnsTest, HandoversThatHaveNotWaitedDelayNoSnapshot) {
  EXPECT_TRUE(turns_.RequestHandover());
  turns_.Claim(1);
  EXPECT_TRUE(turns_.MayCut());
  EXPECT_FALSE(turns_.RequestHandover());
  EXPECT_EQ(turns_.planned_changes(), 1u);
}

TEST_F(HandoverTurnsTest, ALaterSnapshotStartsAtOnceAndYieldsOneTurn) {
  turns_.Claim(1);
  EXPECT_FALSE(turns_.RequestHandover());
  turns_.Claim(2);
  EXPECT_TRUE(turns_.MayCut());
  turns_.Release(1);
  EXPECT_FALSE(turns_.MayCut());
  for (absl::Duration time; time < HandoverTurns::kTurnMax;
       time += HandoverTurns::kQuiet / 2) {
    EXPECT_TRUE(turns_.RequestHandover());
    EXPECT_FALSE(turns_.MayCut());
    Advance(HandoverTurns::kQuiet / 2);
  }
  EXPECT_FALSE(turns_.RequestHandover());
  EXPECT_TRUE(turns_.MayCut());
}

TEST_F(HandoverTurnsTest, AHandoverThatWasCalledOffLeavesNoTrace) {
  turns_.Claim(1);
  EXPECT_FALSE(turns_.RequestHandover());
  Advance(2 * HandoverTurns::kQuiet);
  turns_.Release(1);
  turns_.Claim(2);
  EXPECT_TRUE(turns_.MayCut());
  EXPECT_FALSE(turns_.RequestHandover());
}

TEST_F(HandoverTurnsTest, AClaimLapsesWithoutProgress) {
  turns_.Claim(1);
  for (int i = 0; i < 10; ++i) {
    Advance(HandoverTurns::kClaimLease / 2);
    EXPECT_FALSE(turns_.RequestHandover());
    turns_.Claim(1);
  }
  Advance(HandoverTurns::kClaimLease);
  EXPECT_TRUE(turns_.RequestHandover());
}

std::vector<Epoch> ListTerms(const PlacedCluster& cluster) {
  std::vector<Epoch> terms;
  for (const ReplicaSet& set : cluster.sets().sets()) terms.push_back(set.term);
  return terms;
}

TEST(SnapshotsAndMovesTest, ReplicasAreCopiedWhileTheirTransfersWait) {
  PlacedCluster cluster(32, 2, 3, 0);
  cluster.Settle();
  cluster.TakeWork();
  cluster.handover_turns().Claim(1);
  cluster.Add(1);
  cluster.Drain(1);
  for (int i = 0; i < 200; ++i) cluster.Tick();
  const PlacedCluster::Work work = cluster.TakeWork();
  EXPECT_GT(work.copies, 0);
  EXPECT_EQ(work.transfers, 0);
  cluster.handover_turns().Release(1);
  cluster.Settle();
  EXPECT_FALSE(cluster.ComputeLoad().held.contains(1));
}

TEST(SnapshotsAndMovesTest, AFailoverAndItsRepairDoNotWait) {
  PlacedCluster cluster(32, 2, 4, 0);
  cluster.Settle();
  cluster.handover_turns().Claim(1);
  cluster.Kill(1);
  for (int i = 0; i < 200; ++i) cluster.Tick();
  EXPECT_FALSE(cluster.ComputeLoad().held.contains(1));
  for (const ReplicaSet& set : cluster.sets().sets()) {
    EXPECT_GE(set.in_sync.size(), 2u);
  }
}

// Snapshots of a minute begin every 20 s, so some are always running.
TEST(SnapshotsAndMovesTest, OverlappingSnapshotsAndMovesAllFinish) {
  constexpr int kSnapshotTicks = 300;
  struct Snapshot {
    int written = 0;
    int restarts = 0;
  };
  PlacedCluster cluster(128, 2, 3, 0);
  cluster.Settle();
  HandoverTurns& turns = cluster.handover_turns();
  std::map<uint64_t, Snapshot> running;
  int finished = 0;
  for (int tick = 0; tick < 10 * kSnapshotTicks; ++tick) {
    if (tick % 100 == 0) running.try_emplace(tick);
    if (tick == 1) cluster.Add(2);
    if (tick == 2 * kSnapshotTicks) cluster.Drain(1);
    for (auto& [id, snapshot] : running) {
      turns.Claim(id);
      if (snapshot.written > 0 || turns.MayCut()) ++snapshot.written;
    }
    const std::vector<Epoch> terms = ListTerms(cluster);
    cluster.Tick();
    const bool has_changed = ListTerms(cluster) != terms;
    for (auto& [id, snapshot] : running) {
      if (has_changed && snapshot.written > 0) {
        snapshot.written = 0;
        ASSERT_LE(++snapshot.restarts, 1);
      }
      if (snapshot.written == kSnapshotTicks) turns.Release(id);
    }
    finished += static_cast<int>(std::erase_if(running, [](const auto& entry) {
      return entry.second.written == kSnapshotTicks;
    }));
  }
  EXPECT_GE(finished, 25);
  EXPECT_EQ(cluster.sets().CountMoves(), PendingMoves());
  EXPECT_FALSE(cluster.ComputeLoad().held.contains(1));
}

}  // namespace
}  // namespace paramo
