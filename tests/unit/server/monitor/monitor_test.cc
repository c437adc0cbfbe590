#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/health/shard_health.h"
#include "paramo/v1/monitor.pb.h"
#include "server/coordinator/history/cluster_events.h"

namespace paramo {
namespace {

using ::testing::Each;
using ::testing::ElementsAre;

// Two shards, each on servers 1 (the primary), 2 and 3.
v1::ClusterState ThreeReplicas() {
  v1::ClusterState state;
  state.set_replicas(3);
  v1::Shard shard;
  shard.set_primary(1);
  shard.set_min_insync(2);
  for (const uint32_t id : {1, 2, 3}) {
    v1::Server& server = *state.add_servers();
    server.set_id(id);
    server.set_status(v1::SERVER_STATUS_UP);
    shard.add_in_sync()->set_server(id);
  }
  *state.add_shards() = shard;
  shard.set_id(1);
  *state.add_shards() = shard;
  return state;
}

TEST(ShardHealthTest, CountsOnlyReplicasThatCanServe) {
  v1::ClusterState state = ThreeReplicas();
  EXPECT_THAT(ComputeShardHealth(state), Each(v1::SHARD_HEALTH_OK));
  state.mutable_servers(2)->set_status(v1::SERVER_STATUS_DOWN);
  EXPECT_THAT(ComputeShardHealth(state),
              Each(v1::SHARD_HEALTH_UNDER_REPLICATED));
  state.mutable_servers(1)->set_incarnation(9);
  state.mutable_shards(1)->set_fencing(true);
  EXPECT_THAT(
      ComputeShardHealth(state),
      ElementsAre(v1::SHARD_HEALTH_READ_ONLY, v1::SHARD_HEALTH_NO_PRIMARY));
  state.mutable_servers(0)->set_out_of_reach(true);
  EXPECT_THAT(ComputeShardHealth(state), Each(v1::SHARD_HEALTH_OFFLINE));
}

TEST(ClusterEventsTest, TellsAFailoverFromAHandover) {
  for (const bool planned : {false, true}) {
    v1::ClusterState state = ThreeReplicas();
    ClusterEvents log;
    log.Observe(state, 0);
    state.mutable_servers(0)->set_status(v1::SERVER_STATUS_DOWN);
    state.mutable_servers(0)->set_stopping(planned);
    for (v1::Shard& shard : *state.mutable_shards()) {
      shard.set_primary(2);
      log.Observe(state, 1);
    }
    const v1::ClusterEvent last = *log.Share()->events().rbegin();
    EXPECT_EQ(last.text(), absl::StrCat(planned ? "Handover" : "Failover",
                                        " from server 1"));
    EXPECT_EQ(last.shards(), 2u);
    EXPECT_EQ(last.failure(), !planned);
  }
}

std::vector<std::string> TextsOf(ClusterEvents& log) {
  std::vector<std::string> texts;
  for (const auto& event : log.Share()->events()) texts.push_back(event.text());
  return texts;
}

TEST(ClusterEventsTest, ANewCoordinatorLogsOnlyWhatChanges) {
  v1::ClusterState state = ThreeReplicas();
  state.mutable_servers(1)->set_name("east");
  ClusterEvents first;
  first.Observe(state, 0);
  ClusterEvents second;
  second.Load(*first.Share());
  second.Observe(state, 1);
  state.mutable_servers(1)->mutable_room()->set_disk_full(true);
  second.Observe(state, 2);
  EXPECT_THAT(TextsOf(second),
              ElementsAre("Server 1 is up", "Server 2 (east) is up",
                          "Server 3 is up", "Server 2 (east) has a full disk"));
}

TEST(ClusterEventsTest, AnOldFailureOutlastsOtherEvents) {
  v1::ClusterState state = ThreeReplicas();
  state.clear_shards();
  state.mutable_servers(0)->set_incarnation(1);
  state.mutable_servers(0)->set_status(v1::SERVER_STATUS_DOWN);
  ClusterEvents log;
  for (size_t i = 0; i < 2 * kClusterEventsMax; ++i) {
    state.mutable_servers(1)->set_incarnation(i);
    log.Observe(state, 0);
  }
  EXPECT_EQ(TextsOf(log).size(), kClusterEventsMax);
  EXPECT_EQ(TextsOf(log).front(), "Server 1 is down");
}

}  // namespace
}  // namespace paramo
