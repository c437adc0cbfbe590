#include "server/shard/table_follower.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <memory>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/routing/lineage.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/log_record.pb.h"

namespace paramo {
namespace {

// Begins with 100 tables that the shard has, with the ids 1 to 100.
class TableFollowerTest : public testing::Test {
 protected:
  using Records = std::vector<std::string>;

  TableFollowerTest() {
    state_.set_shard_count(1);
    state_.add_shards();
    state_.add_runs();  // without one, every absent table counts as dropped
    for (int i = 0; i < 100; ++i) AddTable();
    Publish();
    EXPECT_EQ(Follow().size(), 100U);
  }

  void AddTable() {
    state_.set_newest_table(state_.newest_table() + 1);
    v1::Table& table = *state_.add_tables();
    table.set_id(state_.newest_table());
    table.set_version(1);
    table.mutable_spec()->set_dim(4);
    v1::UpdateRule& rule = *table.mutable_spec()->mutable_rule();
    rule.set_name("adagrad");
    (*rule.mutable_params())["lr"] = 0.1;
    (*rule.mutable_params())["eps"] = 0.01;
  }

  void DropLastTable() {
    InsertId(*state_.mutable_dropped_tables(), state_.tables().rbegin()->id());
    state_.mutable_tables()->RemoveLast();
  }

  void Publish() {
    state_.set_version(state_.version() + 1);
    view_ =
        MakeClusterView(std::make_shared<v1::ClusterState>(state_), view_.get())
            .value();
  }

  // Does what a primary does with the newest view, and describes its records.
  Records Follow() {
    const uint64_t before = follower_.visits();
    follower_.Share(*view_);
    Records records;
    for (const std::string& payload : follower_.PlanRecords(*view_)) {
      v1::CatalogueRecord record;
      EXPECT_TRUE(record.ParseFromString(payload));
      if (record.dropped() != 0) {
        tables_.Drop(record.dropped(), /*lsn=*/1);
        records.push_back(absl::StrCat("drop ", record.dropped()));
      } else {
        tables_.Put(*MakeTableConfig(record.table()).value(), /*lsn=*/1);
        records.push_back(absl::StrCat("put ", record.table().id()));
      }
    }
    visits_ = follower_.visits() - before;
    return records;
  }

  MetricsRegistry metrics_;
  ShardCounters counters_{metrics_};
  FakeClock clock_;
  Calendar calendar_{clock_};
  ShardTables tables_{/*shard=*/0, calendar_, counters_};
  TableFollower follower_{tables_};
  v1::ClusterState state_;
  std::shared_ptr<const ClusterView> view_;
  uint64_t visits_ = 0;  // of the last Follow, which looks at a table twice
};

TEST_F(TableFollowerTest, VisitsOnlyChangedTables) {
  Publish();
  EXPECT_EQ(Follow(), Records{});
  EXPECT_EQ(visits_, 0U);

  DropLastTable();
  AddTable();
  state_.mutable_tables(6)->set_version(2);
  Publish();
  EXPECT_EQ(Follow(), (Records{"put 7", "put 101", "drop 100"}));
  EXPECT_EQ(visits_, 2U * 3);
}

TEST_F(TableFollowerTest, VisitsAllTablesAfterAMissedView) {
  AddTable();
  Publish();
  Publish();
  EXPECT_EQ(Follow(), Records{"put 101"});
  EXPECT_EQ(visits_, 2U * 101);
}

TEST_F(TableFollowerTest, PlansLostRecordsAgainAfterAReset) {
  AddTable();
  Publish();
  EXPECT_EQ(follower_.PlanRecords(*view_).size(), 1U);
  follower_.Reset();
  Publish();
  EXPECT_EQ(Follow(), Records{"put 101"});
}

TEST_F(TableFollowerTest, DropsATableWhoseCreationIsNotAppliedYet) {
  AddTable();
  Publish();
  EXPECT_EQ(follower_.PlanRecords(*view_).size(), 1U);
  DropLastTable();
  Publish();
  EXPECT_EQ(Follow(), Records{"drop 101"});
}

TEST_F(TableFollowerTest, KeepsAMissingTableUntilAViewDropsIt) {
  state_.mutable_tables()->RemoveLast();
  Publish();
  EXPECT_EQ(Follow(), Records{});
  InsertId(*state_.mutable_dropped_tables(), 100);
  Publish();
  EXPECT_EQ(Follow(), Records{"drop 100"});
}

TEST_F(TableFollowerTest, SharesTheConfigsOfAllTablesAfterAReset) {
  follower_.Reset();
  follower_.Share(*view_);
  for (const auto& [id, table] : tables_) {
    EXPECT_EQ(&table->config(), view_->FindTable(id)) << id;
  }
}

}  // namespace
}  // namespace paramo
