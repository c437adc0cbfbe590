// Pushes whose rows only memory has, and a replica that comes back without.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "tests/unit/server/replication/replication_testing.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;

// Of "head" and "rows" the log may lack the latter.
Lsn PushInMemory(Node& node) {
  return node.replica.Append(RecordKind::kPush, Rope::FromString("headrows"),
                             Durability::kMemory, node.now, /*unlogged=*/4);
}

class ReplicaLossTest : public ::testing::Test {
 protected:
  ReplicaLossTest() {
    for (const ReplicaId& id : {kA, kB}) wiring_.Add(id);
  }
  Node& a() { return wiring_[kA]; }
  Node& b() { return wiring_[kB]; }

  // What A finds after a kill, as the log had it: a whole record, then one
  // without its rows. Where its log ends.
  LogPosition RestoreA() {
    RestoredReplica restored;
    restored.history = 5;
    restored.promise = {1, 1, kA.server};
    LogPosition last;
    for (const uint32_t unlogged : {0u, 4u}) {
      Record record;
      record.header.kind = static_cast<uint16_t>(RecordKind::kPush);
      record.header.shard = 7;
      record.header.epoch = 1;
      record.header.lsn = ++last.lsn;
      record.header.history = 5;
      record.header.previous_crc = last.crc;
      record.header.unlogged = unlogged;
      const Rope payload = Rope::FromString("headrows");
      SealRecord(record.header, payload.pieces());
      record.payload =
          Rope::FromString(std::string("headrows").substr(0, 8 - unlogged));
      last.crc = record.header.crc32c;
      last.epoch = 1;
      restored.tail.push_back(std::move(record));
    }
    a().replica.Restore(std::move(restored));
    return last;
  }

  Wiring wiring_;
};

TEST_F(ReplicaLossTest, Rule3_11_WhatEverybodyHasInMemoryIsNotLoggedInFull) {
  wiring_.Configure(Config(1, 1, kA.server, {kA, kB}));
  wiring_.Settle();
  PushInMemory(a());
  wiring_.Settle();
  wiring_.Pass(absl::Milliseconds(20));
  for (Node* node : {&a(), &b()}) {
    EXPECT_EQ(node->log.back().first.header.unlogged, 4u);
    EXPECT_THAT(node->AppliedPayloads(), ElementsAre("", "headrows"));
  }
}

// It reads the log as far as the primary's memory does not reach.
TEST_F(ReplicaLossTest, Rule3_11_AllIsLoggedWhileThereIsALearner) {
  wiring_.Configure(Config(1, 1, kA.server, {kA}, {kB}));
  wiring_.Settle();
  PushInMemory(a());
  EXPECT_EQ(a().log.back().first.header.unlogged, 0u);
}

TEST_F(ReplicaLossTest, Rule3_11_ALearnerWithoutTheRowsBeginsAnew) {
  RestoreA();
  wiring_.Configure(Config(3, 3, kB.server, {kB}, {kA}));
  EXPECT_EQ(a().void_told, 1);
  EXPECT_EQ(a().replica.role(), Role::kNone);
}

// B, which followed A and was dropped, has all that A's log tells and the rows
// too: it must not go on from there.
TEST_F(ReplicaLossTest, Rule3_11_WhoLeadsWithoutThemSendsItsStateToEverybody) {
  RestoredReplica whole;
  whole.history = 5;
  whole.promise = {2, 1, kA.server};
  whole.applied = RestoreA();
  b().replica.Restore(std::move(whole));
  wiring_.Configure(Config(3, 3, kA.server, {kA}, {kB}));
  wiring_.Settle();
  wiring_.Pass(absl::Milliseconds(40));
  EXPECT_EQ(a().void_told, 0);
  EXPECT_EQ(a().replica.serving(), Serving::kAll);
  EXPECT_THAT(a().AppliedPayloads(), ElementsAre("headrows", "head", ""));
  EXPECT_EQ(a().log.back().first.kind(), RecordKind::kLoss);

  EXPECT_THAT(a().checkpoints, ElementsAre(kB));
  EXPECT_THAT(b().applied, IsEmpty());
  b().sum = a().sum;  // comes with the state
  b().replica.OnCheckpointInstalled(a().replica.applied_position(),
                                    wiring_.now());
  a().replica.OnCheckpointSent(kB, a().replica.applied(), wiring_.now());
  Push(a(), "new");
  wiring_.Pass(absl::Milliseconds(40));
  EXPECT_THAT(b().AppliedPayloads(), ElementsAre("new"));
  EXPECT_GE(a().Reports(ReplicaReport::Kind::kJoin), 1u);
}

TEST_F(ReplicaLossTest, Rule3_13_ADamagedReplicaIsWipedOnlyInANewTerm) {
  wiring_.Configure(Config(1, 1, kA.server, {kA, kB}));
  wiring_.Settle();
  b().replica.SetDamaged(true);
  EXPECT_EQ(b().Reports(ReplicaReport::Kind::kDamaged), 1u);
  // The primary may still count on what B has acknowledged in this term.
  wiring_.Configure(Config(2, 1, kA.server, {kA}, {kB}));
  wiring_.Pass(absl::Seconds(1));
  EXPECT_EQ(b().void_told, 0);
  EXPECT_EQ(b().reports.back().kind, ReplicaReport::Kind::kDamaged);
  EXPECT_EQ(b().reports.back().epoch, 2u);
  wiring_.Configure(Config(3, 3, kA.server, {kA}, {kB}));
  EXPECT_EQ(b().void_told, 1);
}

TEST_F(ReplicaLossTest, Rule3_13_ADamagedReplicaThatIsInSyncKeepsItsData) {
  wiring_.Configure(Config(1, 1, kA.server, {kA, kB}));
  wiring_.Settle();
  b().replica.SetDamaged(true);
  wiring_.Configure(Config(2, 2, kB.server, {kB}));
  wiring_.Settle();
  EXPECT_EQ(b().void_told, 0);
  EXPECT_EQ(b().replica.serving(), Serving::kAll);
}

}  // namespace
}  // namespace paramo
