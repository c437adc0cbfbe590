#include "common/health/outage.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <vector>

#include "tests/unit/common/health/observed_cluster.h"

namespace paramo::health {
namespace {

using ::testing::EndsWith;
using ::testing::HasSubstr;

// Shard 0 is on servers 1 and 2, and shard 1 on servers 3 and 4.
class OutageTest : public ::testing::Test, public ObservedCluster {
 protected:
  OutageTest() : ObservedCluster(4) {
    AddShard({1, 2});
    AddShard({3, 4});
  }

  void Stop(uint32_t id) { server(id).set_status(v1::SERVER_STATUS_DOWN); }
  void ReturnFromPowerLoss(uint32_t id) {
    server(id).set_incarnation(9);
    server(id).add_former_incarnations();
  }
  Outage Explain() const { return ExplainOutage(state).value(); }
};

TEST_F(OutageTest, OnlyTheGivenShardsAreExplained) {
  Stop(3);
  Stop(4);
  EXPECT_FALSE(ExplainOutage(state, std::vector<ShardId>{0, 99}));
  EXPECT_EQ(ExplainOutage(state, std::vector<ShardId>{0, 1}).value().Describe(),
            "shard 1 is offline: it waits for server 3 (s3), server 4 (s4)");
}

TEST_F(OutageTest, AMissingServerComesBeforeARecovery) {
  for (const uint32_t id : {1, 2, 3}) ReturnFromPowerLoss(id);
  Stop(4);
  EXPECT_EQ(Explain().kind, Outage::Kind::kReplicasDown);
  server(4).set_drained(true);
  EXPECT_EQ(Explain().kind, Outage::Kind::kPowerLoss);
}

TEST_F(OutageTest, ADrainedServerIsNamedIfNoOtherReplicaIsIntact) {
  Stop(1);
  server(1).set_drained(true);
  server(2).set_incarnation(9);
  EXPECT_THAT(Explain().cause, HasSubstr("server 1 (s1) went down before"));
}

TEST_F(OutageTest, TooFewServersForPushesNeedAServerOrFewerReplicas) {
  state.set_replicas(3);
  state.mutable_shards()->RemoveLast();
  state.mutable_shards(0)->set_min_insync(2);
  for (const uint32_t id : {2, 3, 4}) Stop(id);
  EXPECT_THAT(Explain().advice, EndsWith("`paramo server drain`"));
  for (const uint32_t id : {2, 3, 4}) server(id).set_drained(true);
  EXPECT_THAT(Explain().advice, EndsWith("--replicas 1"));
  EXPECT_FALSE(Explain().is_passing());
}

}  // namespace
}  // namespace paramo::health
