// Learners under load, the log that is kept for them, and backups at rest.
#include <gtest/gtest.h>

#include "tests/unit/server/replication/replication_testing.h"
#include "tests/unit/server/shard/shard_harness.h"

namespace paramo {
namespace {

class CatchUpTest : public ::testing::Test {
 protected:
  // A has 1,000 records, and B is an empty learner.
  CatchUpTest() {
    signs_.SetAlive(kB.server, true);
    wiring_.Configure(Config(1, 1, kA.server, {kA}));
    wiring_.Settle();
    while (a_.replica.last() < 1000) Push(a_, "x");
    wiring_.Settle();
    wiring_.Configure(Config(2, 1, kA.server, {kA}, {kB}));
    wiring_.Pass(absl::Milliseconds(60));
  }
  void ReadLog(size_t count) {
    for (const auto& [peer, from] : std::exchange(a_.reads, {})) {
      std::vector<Record> records;
      for (Lsn lsn = from; lsn < from + count && lsn <= a_.log.size(); ++lsn) {
        records.push_back(a_.log[lsn - 1].first);
      }
      a_.replica.OnLogRead(peer, std::move(records), wiring_.now());
    }
  }
  void Join() {
    ReadLog(1000);
    wiring_.Settle();
    wiring_.Configure(Config(3, 1, kA.server, {kA, kB}));
    wiring_.Pass(absl::Milliseconds(100));
  }
  // Time passes for A alone.
  void Isolate(absl::Duration time) {
    for (const absl::Duration end = a_.now + time; a_.now < end;) {
      a_.replica.Tick(a_.now += absl::Milliseconds(10));
    }
  }

  PeerSigns signs_;
  Wiring wiring_;
  Node& a_ = wiring_.Add(kA, kTailBytesMax, &signs_);
  Node& b_ = wiring_.Add(kB);
};

TEST_F(CatchUpTest, Rule3_12_ALearnerSlowerThanTheClientsJoins) {
  a_.short_of_memory = true;  // every record comes from the log
  for (int step = 0; a_.Reports(ReplicaReport::Kind::kJoin) == 0; ++step) {
    ASSERT_LT(step, 1000);
    const Lsn committed = a_.replica.committed();
    while (a_.replica.last() < committed + 20) Push(a_, "x");
    ReadLog(10);
    wiring_.Pass(absl::Milliseconds(10));
    ASSERT_GT(a_.replica.committed(), committed) << "clients starve";
  }
}

TEST_F(CatchUpTest, Rule3_12_AStuckLearnerReleasesCommitsAndTheLog) {
  a_.replica.OnLogCut(kB, wiring_.now());
  EXPECT_TRUE(a_.replica.IsCopying());
  a_.replica.OnCheckpointSent(kB, 500, wiring_.now());
  b_.replica.OnCheckpointInstalled({500, a_.log[499].first.header.crc32c, 1},
                                   wiring_.now());
  wiring_.Pass(absl::Milliseconds(900));
  ReadLog(10);
  wiring_.Pass(absl::Milliseconds(200));
  while (a_.replica.last() < 2000) Push(a_, "x");
  wiring_.Settle();
  EXPECT_LT(a_.replica.committed(), 2000U);
  wiring_.Pass(absl::Seconds(1));
  EXPECT_EQ(a_.replica.committed(), 2000U);
  EXPECT_TRUE(a_.replica.IsCopying());
  wiring_.Pass(absl::Seconds(9));
  EXPECT_FALSE(a_.replica.IsCopying());
}

TEST_F(CatchUpTest, CommitsDoNotOvertakeAnExpectedCheckpoint) {
  ASSERT_TRUE(b_.replica.ExpectCheckpoint(500));
  ReadLog(1000);
  wiring_.Settle();
  EXPECT_EQ(b_.replica.committed(), 0U);
  b_.replica.CancelCheckpoint();
  wiring_.Pass(absl::Milliseconds(60));
  EXPECT_EQ(b_.replica.committed(), 1000U);
  EXPECT_FALSE(b_.replica.ExpectCheckpoint(500));
}

TEST_F(CatchUpTest, AnIdleBackupIsLeftAloneButItsSilenceIsNoticed) {
  Join();
  EXPECT_TRUE(a_.replica.IsIdle());
  Isolate(absl::Milliseconds(500));
  EXPECT_TRUE(a_.outbox.empty());
  Isolate(absl::Seconds(4));
  EXPECT_GT(a_.Reports(ReplicaReport::Kind::kDrop), 0U);
}

TEST_F(CatchUpTest, TheTimeoutsApplyUnlessTheBackupHasShutDown) {
  Join();
  signs_.SetTimeouts({5000, 5000});
  signs_.SetAlive(kB.server, false);
  Push(a_, "x");
  Isolate(absl::Seconds(4));
  EXPECT_EQ(a_.Reports(ReplicaReport::Kind::kDrop), 0U);
  signs_.SetStopped(kB.server, true);
  Isolate(absl::Milliseconds(10));
  EXPECT_GT(a_.Reports(ReplicaReport::Kind::kDrop), 0U);
}

// The primary keeps more log for a copy than it would for any other peer.
void KeepLogForACopy(ShardHarness& harness) {
  harness.Apply();
  harness.Restart();  // the first records are no longer in memory
  ShardConfig& config = harness.view().shards[2].config;
  config.learners = {kB};
  ++config.epoch;
  harness.Apply();
  Shard& shard = harness.shard();
  PeerMessage empty;
  empty.kind = PeerMessage::Kind::kAck;
  empty.flags = PeerMessage::kRewind;
  empty.shard = 2;
  empty.history = config.history;
  empty.epoch = config.epoch;
  empty.term = config.term;
  shard.WithReplica([&](Replica& replica, absl::Duration now) {
    replica.OnMessage(kB, empty, now);
    replica.OnLogCut(kB, now);
  });
  ASSERT_TRUE(shard.replica().IsCopying());
  // 500 pushes of 20 kB exceed the 8 MiB that are kept for any peer.
  const std::vector<Key> keys = KeysOf(2, 1000);
  const std::vector<float> ones(keys.size() * kDim, 1);
  for (int i = 0; i < 500; ++i) harness.Push(harness.Header(), keys, ones);
  harness.Flush();
  ASSERT_LT(harness.port().released(), shard.Report().lsn);
}

TEST(StuckCopyTest, NoLogIsKeptOnceTheServerIsShortOfIt) {
  ShardHarness harness;
  KeepLogForACopy(harness);
  harness.port().SetShortOfLog(true);
  harness.shard().WithReplica([](Replica&, absl::Duration) {});
  EXPECT_EQ(harness.port().released(), harness.shard().Report().lsn);
  harness.Push(harness.Header(), KeysOf(2, 1), {1, 1, 1});
  harness.Flush();
  EXPECT_EQ(harness.port().released(), harness.shard().Report().lsn);
}

TEST(StuckCopyTest, Rule3_12_TheLogIsReleasedWithoutAnotherSweep) {
  ShardHarness harness;
  KeepLogForACopy(harness);
  Shard& shard = harness.shard();
  for (int ms = 0; ms < 11'000; ms += 10) {
    shard.WithReplica([ms](Replica& replica, absl::Duration now) {
      replica.Tick(now + absl::Milliseconds(ms));
    });
  }
  EXPECT_EQ(harness.port().released(), shard.Report().lsn);
}

}  // namespace
}  // namespace paramo
