#include <gtest/gtest.h>

#include "tests/unit/server/replication/replication_testing.h"

namespace paramo {
namespace {

// A leads, and both replicas have committed the records 1 to 4.
class ReplicaEvidenceTest : public ::testing::Test {
 protected:
  using enum ReplicaReport::Kind;

  ReplicaEvidenceTest() {
    for (const ReplicaId& id : {kA, kB}) wiring_.Add(id);
    Reconfigure(Config(1, 1, kA.server, {kA, kB}));
    for (const char* bytes : {"2", "3", "4"}) Push(wiring_[kA], bytes);
    wiring_.Pass(absl::Milliseconds(50));
  }

  void Reconfigure(const ShardConfig& config) {
    wiring_.Configure(config);
    wiring_.Pass(absl::Milliseconds(200));
  }

  Node& RestartBackupWith(int records) {
    RestoredReplica restored;
    restored.history = 5;
    restored.promise = wiring_[kB].replica.promise();
    restored.tail = wiring_[kB].applied;
    restored.tail.resize(records);
    restored.restarted = true;
    wiring_.Add(kB).replica.Restore(std::move(restored));
    return wiring_[kB];
  }

  Wiring wiring_;
};

TEST_F(ReplicaEvidenceTest, Rule3_18_OnlyCommittedAndLoggedRecordsAreEvidence) {
  Node& a = wiring_[kA];
  Push(a, "5", Durability::kMemory);
  EXPECT_EQ(a.replica.position().last_lsn, 5u);
  wiring_.Deliver(kA);
  wiring_.Deliver(kB);
  ASSERT_EQ(a.replica.committed(), 5u);
  EXPECT_EQ(a.replica.position().committed, (CommitPosition{5, 1, 4, 4}));
  Push(a, "6");
  a.FlushLog(Durability::kWritten);
  EXPECT_EQ(a.replica.position().committed, (CommitPosition{5, 1, 5, 4}));
}

TEST_F(ReplicaEvidenceTest, Rule3_18_AnOutdatedBackupLearnsWithoutAWipe) {
  Node& b = RestartBackupWith(2);
  Reconfigure(Config(1, 1, kA.server, {kA, kB}));
  ASSERT_GT(b.Reports(kDamaged), 0u);
  EXPECT_EQ(b.reports.back().committed.lsn, 4u);
  Reconfigure(Config(2, 2, kA.server, {kA}, {kB}));
  EXPECT_EQ(b.void_told, 0);
  ASSERT_FALSE(wiring_[kA].reads.empty());
  EXPECT_EQ(wiring_[kA].reads.back(), std::pair(kB, Lsn{3}));
}

TEST_F(ReplicaEvidenceTest, Rule3_18_AnIntactBackupIsConfirmedAndMayLead) {
  Node& b = RestartBackupWith(4);
  Reconfigure(Config(1, 1, kA.server, {kA, kB}));
  Reconfigure(Config(2, 2, kB.server, {kA, kB}));
  EXPECT_TRUE(b.reports.empty());
  EXPECT_EQ(b.replica.role(), Role::kPrimary);
}

TEST_F(ReplicaEvidenceTest,
       Rule3_18_ATransferToAnUnconfirmedBackupNeedsAFence) {
  Node& b = RestartBackupWith(2);
  Reconfigure(Config(2, 2, kB.server, {kA, kB}));
  EXPECT_GT(b.Reports(kTakeAgain), 0u);
  EXPECT_EQ(b.replica.last(), 2u);
}

TEST_F(ReplicaEvidenceTest, Rule3_19_ACopyBeyondATakeoverWaitsForANewHistory) {
  Node& a = wiring_[kA];
  ShardConfig config = Config(4, 3, kC.server, {kC}, {kA});
  config.unchecked_takeovers = {{.term = 3, .lsn = 4}};
  Reconfigure(config);
  EXPECT_EQ(a.replica.role(), Role::kLearner);

  ++config.epoch;
  config.unchecked_takeovers = {{.term = 3, .lsn = 3}};
  Reconfigure(config);
  EXPECT_GT(a.Reports(kConflict), 0u);
  EXPECT_FALSE(a.replica.ExpectCheckpoint(100));
  EXPECT_EQ(a.void_told, 0);

  ++config.epoch;
  ++config.history;
  Reconfigure(config);
  EXPECT_EQ(a.void_told, 1);
}

TEST_F(ReplicaEvidenceTest, Rule3_19_ACrashedCopyIsCutOnlyWithProof) {
  for (const bool is_unproven : {false, true}) {
    // It has the records 1 to 4, and no longer knows that they are committed.
    const std::vector<Record> records = wiring_[kB].applied;
    Node& b = RestartBackupWith(4);
    b.applied = records;  // for the next restart
    ShardConfig config = Config(4 + is_unproven, 3, kC.server, {kC}, {kB});
    config.unchecked_takeovers = {
        {.term = 3, .lsn = 3, .last_epoch = 1, .is_unproven = is_unproven}};
    Reconfigure(config);
    EXPECT_EQ(b.replica.conflicts(), is_unproven);
    EXPECT_EQ(b.replica.role(), is_unproven ? Role::kNone : Role::kLearner);
  }
}

TEST_F(ReplicaEvidenceTest, Rule3_19_ANoOpIsNoConflict) {
  Node& b = RestartBackupWith(1);
  ShardConfig config = Config(4, 3, kC.server, {kC}, {kB});
  config.unchecked_takeovers = {{.term = 3, .lsn = 0, .is_unproven = true}};
  Reconfigure(config);
  EXPECT_EQ(b.replica.role(), Role::kLearner);
}

}  // namespace
}  // namespace paramo
