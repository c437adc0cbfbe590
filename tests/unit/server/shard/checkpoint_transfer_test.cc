#include "server/shard/checkpoint_transfer.h"

#include <gtest/gtest.h>

#include "tests/unit/server/shard/state_fixture.h"

namespace paramo {
namespace {

class CheckpointTransferTest : public TransferFixture {
 protected:
  CheckpointTransferTest() {
    primary_.Apply();
    Push(primary_.Header(), keys_, 1);
    EXPECT_TRUE(
        saved_.ParseFromString(primary_.shard().state().Save(config_.epoch)));
  }

  absl::Status BeginInstall() {
    return transfer_.BeginInstall(config_.history, config_.epoch);
  }
  void StartFlush() { flush_.Started(ShardFlush()); }
  void EndFlush() { flush_.Discarded({ShardFlush(), /*was_stored=*/true}); }

  v1::ShardState saved_;  // of the primary
};

TEST_F(CheckpointTransferTest, ACheckpointHasTheStateOfItsBeginning) {
  transfer_.Queue();
  EXPECT_TRUE(transfer_.only_queued());
  Follow();
  const CheckpointTransfer::Checkpoint checkpoint = transfer_.Begin();
  EXPECT_EQ(checkpoint.lsn, saved_.lsn());
  EXPECT_EQ(checkpoint.state, primary_.shard().state().Save(config_.epoch));
  ASSERT_EQ(checkpoint.tables.size(), 1U);
  EXPECT_EQ(checkpoint.tables[0].first, kTable);

  transfer_.Queue();
  EXPECT_FALSE(transfer_.only_queued());
  transfer_.End();
  EXPECT_TRUE(transfer_.only_queued());
}

TEST_F(CheckpointTransferTest, OnlyALearnerOfTheSameTermAcceptsOne) {
  EXPECT_TRUE(transfer_.Accepts(config_.history, config_.term));
  EXPECT_FALSE(transfer_.Accepts(config_.history, config_.term - 1));
  EXPECT_FALSE(transfer_.Accepts(config_.history + 1, config_.term));
  config_.learners.clear();
  ++config_.epoch;
  Configure();
  EXPECT_TRUE(absl::IsFailedPrecondition(BeginInstall()));
}

TEST_F(CheckpointTransferTest, AnInstallationAndAFlushExcludeEachOther) {
  StartFlush();
  EXPECT_TRUE(absl::IsUnavailable(BeginInstall()));
  EndFlush();
  ASSERT_EQ(BeginInstall(), absl::OkStatus());
  EXPECT_FALSE(transfer_.may_flush());
  transfer_.AbortInstall();
  EXPECT_TRUE(transfer_.may_flush());
  EXPECT_EQ(changes_, 2);
}

TEST_F(CheckpointTransferTest, OnlyAnInstalledCheckpointEndsTheLossOfRows) {
  transfer_.LoseRows();
  ASSERT_TRUE(BeginInstall().ok());
  transfer_.AbortInstall();
  EXPECT_TRUE(transfer_.rows_lost());
  EXPECT_FALSE(transfer_.ConfirmInstall(saved_).ok());

  ASSERT_TRUE(BeginInstall().ok());
  ASSERT_EQ(transfer_.ConfirmInstall(saved_), absl::OkStatus());
  ASSERT_EQ(transfer_.Install(saved_, {}), absl::OkStatus());
  EXPECT_FALSE(transfer_.rows_lost());
  EXPECT_TRUE(transfer_.may_flush());
  EXPECT_EQ(state_.position(), primary_.shard().replica().last_position());
}

TEST_F(CheckpointTransferTest, AFailedInstallationStopsTheReplica) {
  ASSERT_TRUE(BeginInstall().ok());
  saved_.set_lsn(0);
  EXPECT_TRUE(absl::IsAborted(transfer_.Install(saved_, {})));
  EXPECT_EQ(replica_.role(), Role::kStopped);
}

TEST_F(CheckpointTransferTest, AFullDiskOnlyContinuesAnInstallation) {
  ASSERT_TRUE(BeginInstall().ok());
  port_.FillDisk();
  EXPECT_TRUE(transfer_.MayInstall());
  transfer_.AbortInstall();
  EXPECT_FALSE(transfer_.MayInstall());
}

TEST_F(CheckpointTransferTest, AWipeStartsOnceAfterTheLastFlush) {
  transfer_.LoseRows();
  StartFlush();
  transfer_.RequestWipe();
  EXPECT_FALSE(transfer_.may_flush());
  EXPECT_EQ(port_.wipes_started, 0);
  EndFlush();
  transfer_.WipeWhenQuiet();
  transfer_.WipeWhenQuiet();
  transfer_.RequestWipe();
  EXPECT_EQ(port_.wipes_started, 1);
  transfer_.FinishWipe();
  EXPECT_TRUE(transfer_.may_flush());
  EXPECT_FALSE(transfer_.rows_lost());
}

TEST_F(CheckpointTransferTest, AWipeExcludesCheckpoints) {
  ASSERT_TRUE(BeginInstall().ok());
  transfer_.RequestWipe();
  EXPECT_FALSE(transfer_.installing());
  EXPECT_TRUE(absl::IsFailedPrecondition(transfer_.Install(saved_, {})));
  transfer_.AbortInstall();
  EXPECT_TRUE(absl::IsUnavailable(BeginInstall()));
  EXPECT_TRUE(transfer_.wiping());
}

}  // namespace
}  // namespace paramo
