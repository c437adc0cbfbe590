// Joining, leaving, and catching up.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "tests/unit/server/replication/replication_testing.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using Kind = ReplicaReport::Kind;

class ReplicaMembershipTest : public ::testing::Test {
 protected:
  // A leads {A} and has records 1 (no-op) to 3; B is new.
  ReplicaMembershipTest() {
    wiring_.Add(kA);
    wiring_.Configure(Config(1, 1, kA.server, {kA}));
    wiring_.Settle();
    Push(a(), "1st");
    Push(a(), "2nd");
    wiring_.Settle();
    wiring_.Add(kB);
  }
  Node& a() { return wiring_[kA]; }
  Node& b() { return wiring_[kB]; }

  // Gives A what it asked its log for.
  void AnswerRead() {
    ASSERT_FALSE(a().reads.empty());
    const auto [peer, from] = a().reads.back();
    std::vector<Record> records;
    for (const auto& [record, level] : a().log) {
      if (record.lsn() >= from) records.push_back(record);
    }
    a().replica.OnLogRead(peer, std::move(records), wiring_.now());
  }
  void MakeLearner() {
    wiring_.Configure(Config(2, 1, kA.server, {kA}, {kB}));
    wiring_.Settle();
    wiring_.Pass(absl::Milliseconds(60));  // a heartbeat says where it stands
  }

  Wiring wiring_;
};

TEST_F(ReplicaMembershipTest, ALearnerThatIsStuckBeforeADropGetsACheckpoint) {
  b().has_room = false;
  MakeLearner();
  const auto pass_seconds = [this](int seconds) {
    for (int i = 0; i < 10 * seconds; ++i) {
      AnswerRead();
      wiring_.Pass(absl::Milliseconds(100));
    }
  };
  pass_seconds(5);
  EXPECT_TRUE(a().checkpoints.empty());
  a().newest_drop = 3;
  pass_seconds(3);
  EXPECT_THAT(a().checkpoints, ElementsAre(kB));
}

TEST_F(ReplicaMembershipTest, Rule3_1_LearnerCatchesUpAndJoins) {
  MakeLearner();
  EXPECT_EQ(a().reads.back().second, 1u);
  EXPECT_EQ(a().Reports(Kind::kJoin), 0u);
  AnswerRead();
  wiring_.Settle();
  EXPECT_THAT(b().AppliedPayloads(), ElementsAre("", "1st", "2nd"));
  ASSERT_GE(a().Reports(Kind::kJoin), 1u);
  EXPECT_EQ(a().reports.back().peer, kB);
  EXPECT_EQ(a().reports.back().epoch, 2u);
}

// B is dropped in epoch 4, deletes its copy, and is a learner in epoch 5.
class DeletedCopyTest : public ReplicaMembershipTest,
                        public ::testing::WithParamInterface<bool> {};

TEST_P(DeletedCopyTest, Rule3_17_OldAcknowledgementsDoNotCount) {
  MakeLearner();
  AnswerRead();
  wiring_.Settle();
  wiring_.Configure(Config(3, 1, kA.server, {kA, kB}));
  b().SavePromises();
  const PeerMessage delayed = b().outbox.back().second;
  ASSERT_EQ(delayed.position, 3u);
  wiring_.Settle();
  if (GetParam()) {
    wiring_.Configure(Config(4, 1, kA.server, {kA}));
    wiring_.Settle();
  }
  wiring_.Add(kB);
  a().reports.clear();
  a().reads.clear();
  wiring_.Configure(Config(5, 1, kA.server, {kA}, {kB}));
  a().SavePromises();
  for (int i = 0; i < 2; ++i) {  // before and after B's first acknowledgement
    a().replica.OnMessage(kB, delayed, wiring_.now());
    wiring_.Pass(absl::Milliseconds(200));
    EXPECT_EQ(a().Reports(Kind::kJoin), 0u);
  }
  AnswerRead();
  wiring_.Settle();
  EXPECT_THAT(b().AppliedPayloads(), ElementsAre("", "1st", "2nd"));
  EXPECT_GE(a().Reports(Kind::kJoin), 1u);
}

INSTANTIATE_TEST_SUITE_P(PrimarySeesTheDrop, DeletedCopyTest,
                         ::testing::Bool());

// A log's answer is bounded in bytes; small records would make it more of them
// than one message may hold.
TEST_F(ReplicaMembershipTest, Rule3_1_LearnerFarBehindIsSentWholeMessages) {
  for (uint32_t i = 0; i < kPeerRecordsMax; ++i) Push(a(), "small");
  wiring_.Settle();
  MakeLearner();
  AnswerRead();
  wiring_.Settle();
  EXPECT_EQ(b().AppliedPayloads().size(), kPeerRecordsMax);
  EXPECT_EQ(a().reads.back().second, kPeerRecordsMax + 1u);
  AnswerRead();
  wiring_.Settle();
  EXPECT_EQ(b().AppliedPayloads().size(), kPeerRecordsMax + 3u);
  EXPECT_GE(a().Reports(Kind::kJoin), 1u);
}

TEST_F(ReplicaMembershipTest, RecordsKeptForALearnerYieldToNewRequests) {
  MakeLearner();
  const auto request = std::make_shared<uint8_t>(7);
  a().replica.Append(RecordKind::kPush, Rope({{request.get(), 1}}, request, 1),
                     Durability::kWritten, a().now);
  wiring_.Pass(absl::Milliseconds(5));
  a().applied.clear();
  a().log.clear();
  EXPECT_GT(request.use_count(), 1);
  a().short_of_memory = true;
  wiring_.Pass(absl::Milliseconds(5));
  EXPECT_EQ(request.use_count(), 1);
}

// From before the question until the answer is known, both sets are needed.
TEST_F(ReplicaMembershipTest, Rule3_1_JoinerIsNeededBeforeItIsInSync) {
  MakeLearner();
  AnswerRead();
  wiring_.Settle();
  const Lsn lsn = Push(a(), "3rd");
  a().FlushLog();
  EXPECT_LT(a().replica.committed(), lsn);
  EXPECT_EQ(a().replica.replicas(), 1u);
  wiring_.Settle();
  EXPECT_EQ(a().replica.committed(), lsn);
  wiring_.Configure(Config(3, 1, kA.server, {kA, kB}));
  wiring_.Settle();
  EXPECT_EQ(a().replica.replicas(), 2u);
  EXPECT_EQ(b().replica.role(), Role::kBackup);
}

// The disk may take long over an answer that nobody needs any more.
TEST_F(ReplicaMembershipTest, NobodyWaitsForAReadOfWhatIsAcknowledged) {
  MakeLearner();
  AnswerRead();
  // A heartbeat overtakes the records, so B asks for them again.
  const absl::Duration later = wiring_.now() + absl::Milliseconds(60);
  a().replica.Tick(later);
  std::reverse(a().outbox.begin(), a().outbox.end());
  wiring_.Deliver(kA);  // B has the records, and has yet to store them
  const size_t reads = a().reads.size();
  a().replica.OnMessage(kB, b().outbox.front().second, later);
  ASSERT_EQ(a().reads.size(), reads + 1);
  wiring_.Settle();
  ASSERT_GE(a().Reports(Kind::kJoin), 1u);
  const Lsn lsn = Push(a(), "3rd");
  wiring_.Settle();
  EXPECT_EQ(a().replica.committed(), lsn);
  AnswerRead();  // of no use to anybody
  wiring_.Pass(absl::Milliseconds(60));
  EXPECT_THAT(b().AppliedPayloads(), ElementsAre("", "1st", "2nd", "3rd"));
}

TEST_F(ReplicaMembershipTest, Rule3_1_LearnerBehindCommitIsNotNeeded) {
  MakeLearner();
  const Lsn lsn = Push(a(), "3rd");
  a().FlushLog();
  EXPECT_EQ(a().replica.committed(), lsn);
}

TEST_F(ReplicaMembershipTest, Rule4_5_LearnerThatIsNotWholeDoesNotJoin) {
  b().whole = false;
  MakeLearner();
  AnswerRead();
  wiring_.Settle();
  EXPECT_EQ(b().applied.size(), 3u);
  EXPECT_EQ(a().Reports(Kind::kJoin), 0u);
  b().whole = true;
  wiring_.Pass(absl::Milliseconds(100));
  EXPECT_GE(a().Reports(Kind::kJoin), 1u);
}

TEST_F(ReplicaMembershipTest, Rule4_4_LogThatIsCutMakesACheckpoint) {
  MakeLearner();
  a().replica.OnLogCut(kB, wiring_.now());
  EXPECT_THAT(a().checkpoints, ElementsAre(kB));
  const LogPosition at = a().replica.applied_position();
  b().sum = a().sum;
  b().replica.OnCheckpointInstalled(at, wiring_.now());
  EXPECT_EQ(b().replica.applied(), at.lsn);
  EXPECT_EQ(static_cast<RecordKind>(b().log.back().first.header.kind),
            RecordKind::kRestart);
  a().replica.OnCheckpointSent(kB, at.lsn, wiring_.now());
  Push(a(), "3rd");
  wiring_.Settle();
  wiring_.Pass(absl::Milliseconds(100));
  EXPECT_THAT(b().AppliedPayloads(), ElementsAre("3rd"));
  EXPECT_GE(a().Reports(Kind::kJoin), 1u);
}

TEST_F(ReplicaMembershipTest, CheckpointThatFailsIsSentAgain) {
  MakeLearner();
  a().replica.OnLogCut(kB, wiring_.now());
  a().replica.OnCheckpointFailed(kB, wiring_.now());
  const size_t reads = a().reads.size();
  wiring_.Pass(absl::Milliseconds(100));
  EXPECT_GT(a().reads.size(), reads);
}

class ReplicaDropTest : public ::testing::Test {
 protected:
  ReplicaDropTest() {
    wiring_.Add(kA, kTailBytesMax, &signs_);
    wiring_.Add(kB);
    wiring_.Configure(Config(1, 1, kA.server, {kA, kB}));
    wiring_.Settle();
  }
  Node& a() { return wiring_[kA]; }

  // A alone lives on.
  void PassWithoutB(absl::Duration time) {
    for (int i = 0; i < time / absl::Milliseconds(5); ++i) {
      now_ += absl::Milliseconds(5);
      a().now = now_;
      a().replica.Tick(now_);
      a().FlushLog();
      a().outbox.clear();
    }
  }

  PeerSigns signs_;
  Wiring wiring_;
  absl::Duration now_ = absl::Seconds(200);
};

TEST_F(ReplicaDropTest, Rule3_6_SilentBackupIsReported) {
  a().replica.Tick(now_);
  PassWithoutB(absl::Milliseconds(230));
  EXPECT_EQ(a().Reports(Kind::kDrop), 0u);
  PassWithoutB(absl::Milliseconds(100));
  ASSERT_GE(a().Reports(Kind::kDrop), 1u);
  EXPECT_EQ(a().reports.back().peer, kB);
}

// What the server says to other shards goes before what it says to this one.
TEST_F(ReplicaDropTest, Rule3_6_ABusyBackupIsWaitedForLonger) {
  a().replica.Tick(now_);
  Push(a(), "x");
  signs_.SetAlive(kB.server, true);
  const auto pass = [&](int quarters) {
    for (int i = 0; i < quarters; ++i) {
      signs_.NoteStored(kB.server, now_);
      PassWithoutB(absl::Milliseconds(250));
    }
  };
  pass(11);
  EXPECT_EQ(a().Reports(Kind::kDrop), 0u);
  pass(2);  // 3.25 s
  EXPECT_GE(a().Reports(Kind::kDrop), 1u);
}

TEST_F(ReplicaDropTest, Rule3_6_ABackupThatTheCoordinatorHasLostIsNot) {
  signs_.SetAlive(kB.server, true);
  a().replica.Tick(now_);
  PassWithoutB(absl::Milliseconds(500));
  EXPECT_EQ(a().Reports(Kind::kDrop), 0u);
  signs_.SetAlive(kB.server, false);
  PassWithoutB(absl::Milliseconds(10));
  EXPECT_GE(a().Reports(Kind::kDrop), 1u);
}

// It is well, but stores nothing of anybody.
TEST_F(ReplicaDropTest, Rule3_6_ABackupThatStoresNothingIsWaitedForASecond) {
  signs_.SetAlive(kB.server, true);
  a().replica.Tick(now_);
  Push(a(), "x");
  PassWithoutB(absl::Milliseconds(900));
  EXPECT_EQ(a().Reports(Kind::kDrop), 0u);
  PassWithoutB(absl::Milliseconds(200));
  EXPECT_GE(a().Reports(Kind::kDrop), 1u);
}

TEST_F(ReplicaDropTest, OwnPauseIsNotItsBackupsSilence) {
  a().replica.Tick(now_);
  now_ += absl::Seconds(10);
  a().replica.Tick(now_);
  EXPECT_EQ(a().Reports(Kind::kDrop), 0u);
}

TEST_F(ReplicaDropTest, Rule3_1_SmallerSetOnlyWhenItIsSeen) {
  const Lsn lsn = Push(a(), "x");
  PassWithoutB(absl::Milliseconds(500));
  ASSERT_GE(a().Reports(Kind::kDrop), 1u);
  EXPECT_LT(a().replica.committed(), lsn);
  // B might be out of the store's set by now.
  EXPECT_EQ(a().replica.replicas(), 1u);
  a().replica.Configure(Config(2, 1, kA.server, {kA}), now_);
  EXPECT_LT(a().replica.committed(), lsn);  // its promise is not durable
  a().SavePromises();
  EXPECT_EQ(a().replica.committed(), lsn);
}

// B has a record of which nobody will tell it that it is committed. It may be
// named again in the same term, as one that has it.
TEST_F(ReplicaDropTest, Rule4_4_ALogThatWasLeftGetsItsRecordsBack) {
  Node& b = wiring_[kB];
  Push(a(), "x");
  wiring_.Deliver(kA);
  b.FlushLog();
  const Lsn last = b.replica.last();
  const Lsn applied = b.replica.applied();
  ASSERT_LT(applied, last);
  const size_t records = b.log.size();
  b.replica.LeaveLog();
  EXPECT_EQ(b.log.size(), records) << "it follows A still";

  b.replica.Configure(Config(2, 1, kA.server, {kA}), now_);
  b.SavePromises();
  b.replica.LeaveLog();
  b.replica.LeaveLog();
  ASSERT_EQ(b.log.size(), records + 1);
  EXPECT_EQ(b.log.back().first.kind(), RecordKind::kRestart);
  EXPECT_EQ(b.log.back().first.lsn(), applied);

  b.replica.Configure(Config(3, 1, kA.server, {kA}, {kB}), now_);
  b.SavePromises();
  ASSERT_EQ(b.log.size(), records + 2 + last - applied);  // behind a mark
  EXPECT_EQ(b.log.back().first.lsn(), last);
  b.FlushLog();
  EXPECT_EQ(b.outbox.back().second.position, last);
}

// Its shard was offline meanwhile, or nobody reached its primary.
TEST_F(ReplicaDropTest, Rule4_4_ALogThatWasLeftGoesOnWithItsPrimary) {
  Node& b = wiring_[kB];
  Push(a(), "x");
  wiring_.Deliver(kA);
  b.FlushLog();
  b.replica.LeaveLog();
  EXPECT_EQ(b.log.back().first.kind(), RecordKind::kPush);
  b.replica.Tick(wiring_.now() + absl::Seconds(11));
  b.replica.LeaveLog();
  EXPECT_EQ(b.log.back().first.kind(), RecordKind::kRestart);

  const Lsn last = Push(a(), "y");
  wiring_.Deliver(kA);
  b.replica.LeaveLog();
  const size_t records = b.log.size();
  ASSERT_GE(records, 3u);
  EXPECT_EQ(b.log[records - 3].first.kind(), RecordKind::kRestart);
  EXPECT_EQ(b.log[records - 2].first.lsn(), last - 1);
  EXPECT_EQ(b.log[records - 1].first.lsn(), last);
}

TEST_F(ReplicaDropTest, Rule3_6_BackupThatCannotStoreAsksToLeave) {
  wiring_[kB].replica.Leave();
  wiring_.Pass(absl::Milliseconds(100));
  EXPECT_GE(a().Reports(Kind::kDrop), 1u);
}

}  // namespace
}  // namespace paramo
