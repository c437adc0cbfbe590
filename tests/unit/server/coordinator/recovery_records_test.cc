#include "server/coordinator/recovery/recovery_records.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <vector>

#include "common/routing/lineage.h"
#include "paramo/v1/stored.pb.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;

// Two shards. Table 1 is `replicated`, table 2 `logged`, and 3 to 20 `synced`.
class RecoveryRecordsTest : public ::testing::Test {
 protected:
  RecoveryRecordsTest() {
    cluster_.set_shard_count(2);
    for (uint32_t id = 1; id <= 20; ++id) {
      v1::Table& table = *state_.add_tables();
      table.set_id(id);
      if (id == 2) continue;
      table.mutable_spec()->set_durability(id == 1 ? v1::DURABILITY_REPLICATED
                                                   : v1::DURABILITY_SYNCED);
    }
  }

  v1::DataLoss Lose(const ShardLoss& loss) {
    records_.AddLosses({&loss, 1}, state_, absl::UnixEpoch(), {}, evidence_);
    return *cluster_.losses().rbegin();
  }
  absl::Status Erase(uint32_t table, Lsn lsn) {
    v1::RecordErasureRequest request;
    request.set_table(table);
    for (int shard = 0; shard < 2; ++shard) request.add_shards()->set_lsn(lsn);
    return records_.AddErasure(request, state_, sets_, evidence_);
  }

  static bool IsOutdated(const ShardEvidence& evidence, ShardId shard,
                         Lsn last) {
    const ReturnCase& judged = evidence.Judge(
        shard, ClusterFacts(2, 2, {}), {.is_in_sync = true, .end = {0, last}});
    return judged.verdict == ReturnVerdict::kIsOutdated;
  }

  v1::StoredCluster cluster_;
  v1::ClusterState state_;
  std::vector<ReplicaSet> sets_{2};
  ShardEvidence evidence_{2};
  RecoveryRecords records_{cluster_};
};

TEST_F(RecoveryRecordsTest, TheCauseDecidesTheTablesAndAFullListLosesNone) {
  EXPECT_THAT(Lose({0, LossCause::kCrash}).tables(), ElementsAre(1));
  EXPECT_THAT(Lose({0, LossCause::kUnsyncedWrites}).tables(),
              ElementsAre(1, 2));
  EXPECT_EQ(Lose({0, LossCause::kIncompleteCopy}).tables_size(), 20);
  for (int i = 0; i < 30; ++i) Lose({0, LossCause::kCrash});
  EXPECT_EQ(cluster_.losses_size(), 16);
  EXPECT_EQ(cluster_.losses(0).tables_size(), 20);
}

TEST_F(RecoveryRecordsTest, AnAcknowledgementCoversOnlyWhatWasSeen) {
  const uint64_t seen = Lose({0, LossCause::kCrash}).id();
  const v1::DataLoss grown = Lose({1, LossCause::kCrash});
  EXPECT_THAT(grown.shards(), ElementsAre(0, 1));
  records_.Acknowledge(std::vector<uint64_t>{seen});
  EXPECT_EQ(cluster_.losses_size(), 1);
  records_.Acknowledge(std::vector<uint64_t>{grown.id()});
  EXPECT_THAT(cluster_.losses(), IsEmpty());
}

TEST_F(RecoveryRecordsTest, ALossNamesTheErasuresThatItsCopyLacks) {
  for (uint32_t table = 1; table <= 20; ++table)
    ASSERT_TRUE(Erase(table, Lsn{10} * table).ok());
  EXPECT_EQ(cluster_.erasures_size(), 8);
  const auto undo = [&](Lsn last) {
    return Lose({0, LossCause::kIncompleteCopy, CopyEnd{0, last}});
  };
  EXPECT_THAT(undo(180).tables_to_erase_again(), ElementsAre(19, 20));
  EXPECT_FALSE(IsOutdated(evidence_, 0, 180));
  EXPECT_TRUE(IsOutdated(evidence_, 1, 180));
  EXPECT_EQ(undo(9).tables_to_erase_again_size(), 20);
}

TEST_F(RecoveryRecordsTest, AnErasureIsRefusedWithItsReason) {
  EXPECT_TRUE(absl::IsInvalidArgument(
      records_.AddErasure({}, state_, sets_, evidence_)));
  EXPECT_TRUE(absl::IsNotFound(Erase(21, 5)));
  sets_[1].history = 3;
  EXPECT_TRUE(absl::IsAborted(Erase(1, 5)));
  EXPECT_THAT(cluster_.erasures(), IsEmpty());
}

TEST_F(RecoveryRecordsTest, PositionsOutliveTheCoordinatorButNotTheirTable) {
  evidence_.NoteCommitted(1, sets_[1], {.lsn = 40});
  ASSERT_TRUE(Erase(1, 50).ok());
  EXPECT_TRUE(records_.SaveCommittedIfDue(evidence_, absl::Seconds(1)));
  EXPECT_FALSE(records_.SaveCommittedIfDue(evidence_, absl::Hours(1)));
  ShardEvidence loaded(2);
  RecoveryRecords(cluster_).Load(sets_, loaded);
  EXPECT_EQ(loaded.committed()[1].lsn, 40u);
  EXPECT_TRUE(IsOutdated(loaded, 1, 49));

  state_.clear_tables();
  state_.set_newest_table(20);
  *state_.mutable_dropped_tables() = InferDroppedTables(state_);
  EXPECT_TRUE(records_.ForgetDroppedTables(state_, loaded));
  EXPECT_FALSE(IsOutdated(loaded, 1, 49));
}

}  // namespace
}  // namespace paramo
