#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "absl/strings/str_cat.h"
#include "common/health/shard_health.h"
#include "server/coordinator/monitor/cluster_events_internal.h"
#include "server/coordinator/monitor/job_history_internal.h"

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
    EXPECT_EQ(
        log.events().back().text(),
        absl::StrCat(planned ? "Handover" : "Failover", " from server 1"));
    EXPECT_EQ(log.events().back().shards(), 2u);
    EXPECT_EQ(log.events().back().failure(), !planned);
  }
}

// Samples two workers, of which only one has a loss, once a second.
v1::Overview Sample(int seconds, const std::function<int(int)>& examples_at) {
  JobHistory history;
  for (int now = 0; now < seconds; ++now) {
    v1::JobReport job;
    for (const uint32_t rank : {0, 1}) {
      v1::WorkerReport& worker = *job.add_workers();
      worker.set_worker(rank);
      worker.set_live(true);
      worker.mutable_progress()->set_examples(examples_at(now));
      worker.mutable_progress()->set_loss(rank * 0.5);
    }
    history.Observe(job, now);
  }
  v1::Overview overview;
  history.Fill(overview);
  return overview;
}

TEST(JobHistoryTest, CoversALongRunWithBoundedPoints) {
  const auto points = Sample(5000, [](int t) { return 10 * t; }).history();
  EXPECT_EQ(points.size(), 313);  // 4,999 samples, 16 per point
  EXPECT_EQ(points[0].time(), 8.5);
  for (const v1::JobPoint& point : points) {
    EXPECT_EQ(point.loss(), 0.5);
    EXPECT_EQ(point.examples_per_second(), 20);
  }
}

TEST(JobHistoryTest, SlowStepsHaveASteadyRateUntilTheyStop) {
  const auto points =
      Sample(40, [](int t) { return std::min(t, 20) / 5 * 100; }).history();
  ASSERT_EQ(points.size(), 31);  // at 5 s, and from 10 s on
  for (int i = 1; i < points.size(); ++i) {
    EXPECT_EQ(points[i].examples_per_second(), points[i].time() < 28 ? 40 : 0);
  }
}

}  // namespace
}  // namespace paramo
