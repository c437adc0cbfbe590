// When a stopping server keeps serving because others are absent.
#include <gtest/gtest.h>

#include <initializer_list>

#include "paramo/v1/cluster.pb.h"
#include "server/service/control/restart.h"

namespace paramo {
namespace {

class HandoverTest : public ::testing::Test {
 protected:
  // Every server is up, and there is one shard for each list of holders.
  void Build(uint32_t servers, uint32_t replicas,
             std::initializer_list<std::initializer_list<uint32_t>> shards) {
    state_.Clear();
    state_.set_replicas(replicas);
    for (uint32_t id = 1; id <= servers; ++id) {
      state_.add_servers()->set_id(id);
      server(id).set_status(v1::SERVER_STATUS_UP);
    }
    for (const auto& holders : shards) {
      v1::Shard& shard = *state_.add_shards();
      shard.set_min_insync(replicas > 2 ? 2 : 1);
      for (const uint32_t id : holders) shard.add_in_sync()->set_server(id);
    }
  }
  v1::Server& server(uint32_t id) {
    return *state_.mutable_servers(static_cast<int>(id) - 1);
  }
  void Crash(uint32_t id) { server(id).set_status(v1::SERVER_STATUS_DOWN); }
  void Stop(uint32_t id) {
    Crash(id);
    server(id).set_stopping(true);
  }
  size_t Kept(uint32_t id, Await await = Await::kAnybody) {
    server(id).set_stopping(true);
    return CountShardsToKeepServing(state_, {id, 0}, await);
  }

  v1::ClusterState state_;
};

TEST_F(HandoverTest, NothingKeepsAServerOfAHealthyCluster) {
  Build(3, 2, {{1, 2}, {2, 3}, {3, 1}});
  EXPECT_EQ(Kept(3), 0U);
  Build(2, 2, {{1, 2}});
  EXPECT_EQ(Kept(1), 0U);
}

TEST_F(HandoverTest, AnUnreplicatedClusterDoesNotWait) {
  Build(3, 1, {{1}, {2}, {3}});
  Crash(1);
  EXPECT_EQ(Kept(3), 0U);
}

TEST_F(HandoverTest, TheLastCopyWaitsForAPeerThatMayReturn) {
  Build(2, 2, {{2}, {1, 2}});
  Crash(1);
  EXPECT_EQ(Kept(2, Await::kReturning), 2U);
  EXPECT_EQ(Kept(2, Await::kNobody), 0U);
  Stop(1);
  EXPECT_EQ(Kept(2, Await::kReturning), 0U);
  EXPECT_EQ(Kept(2, Await::kAnybody), 2U);
  server(1).add_reserved_shards(0);
  EXPECT_EQ(Kept(2, Await::kReturning), 2U);
  server(1).set_drained(true);
  EXPECT_EQ(Kept(2, Await::kAnybody), 0U);
}

TEST_F(HandoverTest, TheLastCopyWaitsUntilAReturnedPeerIsInSync) {
  Build(2, 2, {{2}, {1, 2}});
  EXPECT_EQ(Kept(2, Await::kReturning), 1U);
}

TEST_F(HandoverTest, AShardIsNotLeftReadOnly) {
  Build(5, 3, {{2, 3}, {3, 4, 5}});
  Crash(1);
  EXPECT_EQ(Kept(3), 1U);
}

TEST_F(HandoverTest, HalfOfTheServersStayUp) {
  Build(3, 2, {{2, 3}, {3, 2}});
  Crash(1);
  EXPECT_EQ(Kept(3), 2U);
  Build(4, 2, {{2, 3}, {3, 4}});
  Crash(1);
  EXPECT_EQ(Kept(3), 0U);
}

TEST_F(HandoverTest, OfTwoStoppingServersOneLeaves) {
  Build(3, 2, {{1, 2}, {2, 1}});
  server(2).set_stopping(true);
  EXPECT_EQ(Kept(1), 0U);
  EXPECT_EQ(Kept(2), 2U);
}

TEST_F(HandoverTest, ByDefaultAClusterStopsWithoutWaiting) {
  Build(5, 2, {{3, 4}, {4, 5}});
  for (const uint32_t id : {1, 2, 3}) Stop(id);
  EXPECT_EQ(Kept(4, Await::kReturning), 0U);
  Stop(4);
  EXPECT_EQ(Kept(5, Await::kReturning), 0U);
}

}  // namespace
}  // namespace paramo
