#include "server/service/storage/leftover_copies.h"

#include <gtest/gtest.h>

#include <functional>
#include <vector>

#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

// Servers 1 and 2 hold shard 0, and server 3 has an old copy.
class LeftoverTest : public ::testing::Test {
 protected:
  LeftoverTest() {
    state_.set_replicas(2);
    state_.set_version(newest_);
    state_.mutable_failure_detection()->set_failure_timeout_ms(3000);
    state_.add_shards()->set_primary(1);
    shard().set_epoch(4);
    for (uint32_t id = 1; id <= 3; ++id) {
      v1::Server& added = *state_.add_servers();
      added.set_id(id);
      added.set_status(v1::SERVER_STATUS_UP);
      if (id < 3) shard().add_in_sync()->set_server(id);
    }
  }
  v1::Shard& shard() { return *state_.mutable_shards(0); }
  v1::Server& server(int id) { return *state_.mutable_servers(id - 1); }
  bool IsDueAt(int seconds, bool has_heartbeat = true) {
    if (has_heartbeat) confirmation_.Note(newest_, absl::Seconds(seconds));
    return ages_.Observe(state_, 0, 3, absl::Seconds(seconds));
  }

  v1::ClusterState state_;
  uint64_t newest_ = 7;  // the coordinator's version
  StateConfirmation confirmation_;
  LeftoverAges ages_{confirmation_};
};

TEST_F(LeftoverTest, AnyDoubtKeepsTheCopy) {
  const std::vector<std::function<void()>> doubts = {
      [&] { shard().add_in_sync()->set_server(3); },
      [&] { shard().add_learners()->set_server(3); },
      [&] { shard().mutable_in_sync()->RemoveLast(); },
      [&] { shard().set_fencing(true); },
      [&] { server(2).set_status(v1::SERVER_STATUS_DOWN); },
      [&] { server(2).set_out_of_reach(true); },
      [&] { server(2).set_incarnation(9); },
      [&] { server(2).set_stopping(true); },
      [&] { server(2).set_sickness(v1::SICKNESS_STALLED); },
      [&] { server(2).add_damaged_shards(0); },
      [&] { server(3).set_drained(true); },
      [&] { state_.clear_replicas(); }};
  const v1::ClusterState healthy = state_;
  ASSERT_TRUE(IsCopyUnneeded(healthy, 0, 3));
  for (size_t i = 0; i < doubts.size(); ++i) {
    state_ = healthy;
    doubts[i]();
    EXPECT_FALSE(IsCopyUnneeded(state_, 0, 3)) << i;
  }
}

TEST_F(LeftoverTest, TheWaitRestartsAfterAChangeOrADoubt) {
  EXPECT_FALSE(IsDueAt(100));
  shard().set_epoch(5);
  EXPECT_FALSE(IsDueAt(130));
  server(2).set_out_of_reach(true);
  EXPECT_FALSE(IsDueAt(160));
  server(2).set_out_of_reach(false);
  EXPECT_FALSE(IsDueAt(161));
  EXPECT_FALSE(IsDueAt(190));
  EXPECT_TRUE(IsDueAt(191));
}

TEST_F(LeftoverTest, RemainingMovesExtendTheWait) {
  state_.mutable_moves()->set_replicas(1);
  EXPECT_FALSE(IsDueAt(0));
  EXPECT_FALSE(IsDueAt(299));
  EXPECT_TRUE(IsDueAt(300));
}

TEST_F(LeftoverTest, TimeWithoutTheCoordinatorDoesNotCount) {
  EXPECT_FALSE(IsDueAt(0));
  EXPECT_FALSE(IsDueAt(100, /*has_heartbeat=*/false));
  EXPECT_FALSE(IsDueAt(101));
  EXPECT_TRUE(IsDueAt(131));
}

TEST_F(LeftoverTest, AnOutdatedStateDeletesNothing) {
  EXPECT_FALSE(IsDueAt(0));
  ++newest_;
  EXPECT_FALSE(IsDueAt(100));
  state_.set_version(newest_);
  EXPECT_TRUE(IsDueAt(101));
}

TEST_F(LeftoverTest, ANeedForRoomShortensTheWaitExceptAfterAnElection) {
  server(3).mutable_room()->set_needs_room(true);
  EXPECT_FALSE(IsDueAt(0));
  EXPECT_TRUE(IsDueAt(3));
  state_.add_runs()->set_id(99);
  for (int second = 4; second < 13; ++second) EXPECT_FALSE(IsDueAt(second));
  EXPECT_TRUE(IsDueAt(13));
}

TEST_F(LeftoverTest, AReplicaOnAFullDiskIsAHolder) {
  server(2).set_sickness(v1::SICKNESS_STALLED);
  server(2).mutable_room()->set_disk_full(true);
  EXPECT_TRUE(IsCopyUnneeded(state_, 0, 3));
}

TEST_F(LeftoverTest, AnOfflineShardKeepsEvenADiscardedCopy) {
  shard().set_min_insync(1);
  shard().mutable_in_sync()->RemoveLast();
  server(3).mutable_room()->add_discarded_shards(0);
  EXPECT_TRUE(IsCopyUnneeded(state_, 0, 3));
  server(1).set_status(v1::SERVER_STATUS_DOWN);
  EXPECT_FALSE(IsCopyUnneeded(state_, 0, 3));
}

}  // namespace
}  // namespace paramo
