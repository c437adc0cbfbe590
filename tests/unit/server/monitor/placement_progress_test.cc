#include "server/coordinator/monitor/placement_progress.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>
#include <vector>

#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;

// Two servers, and two shards whose only replica is on server 1.
class PlacementProgressTest : public ::testing::Test {
 protected:
  PlacementProgressTest() {
    for (const uint32_t id : {1, 2}) {
      v1::Server& server = *state_.add_servers();
      server.set_id(id);
      server.set_status(v1::SERVER_STATUS_UP);
      v1::Shard& shard = *state_.add_shards();
      shard.set_id(id - 1);
      shard.set_primary(1);
      shard.add_in_sync()->set_server(1);
    }
  }

  // Samples the state every second, and returns the activities in trouble.
  std::vector<std::string> After(absl::Duration time) {
    const absl::Duration end = clock_.Now() + time;
    progress_.Sample(&state_);
    while (clock_.Now() < end) {
      clock_.Advance(absl::Seconds(1));
      progress_.Sample(&state_);
    }
    std::vector<std::string> activities;
    for (const health::Trouble& trouble : troubles_.Update()) {
      activities.push_back(trouble.activity);
    }
    return activities;
  }
  v1::Shard& shard(int id) { return *state_.mutable_shards(id); }

  v1::ClusterState state_;
  FakeClock clock_;
  health::Troubles troubles_{clock_};
  PlacementProgress progress_{troubles_};
};

TEST_F(PlacementProgressTest, ADrainThatNoServerTakesOverIsStalled) {
  EXPECT_THAT(After(absl::Hours(1)), IsEmpty());
  state_.mutable_servers(0)->set_drained(true);
  EXPECT_THAT(After(PlacementProgress::kPatience), ElementsAre("drain"));
  state_.mutable_servers(0)->set_drained(false);
  EXPECT_THAT(After({}), IsEmpty());
}

TEST_F(PlacementProgressTest, ADrainMayWaitForALongSnapshot) {
  state_.mutable_servers(0)->set_drained(true);
  for (const int id : {0, 1}) shard(id).add_in_sync()->set_server(2);
  EXPECT_THAT(After(absl::Hours(1)), IsEmpty());
  state_.mutable_servers(1)->set_status(v1::SERVER_STATUS_DOWN);
  EXPECT_THAT(After(PlacementProgress::kPatience), ElementsAre("drain"));
}

TEST_F(PlacementProgressTest, ADrainedServerMayKeepBackups) {
  state_.mutable_servers(1)->set_drained(true);
  shard(0).add_in_sync()->set_server(2);
  EXPECT_THAT(After(absl::Hours(1)), IsEmpty());
}

TEST_F(PlacementProgressTest, CopiesAreStalledUntilOneFinishes) {
  state_.mutable_servers(0)->set_drained(true);
  for (const int id : {0, 1}) shard(id).add_learners()->set_server(2);
  EXPECT_THAT(After(PlacementProgress::kCopyPatience / 2), IsEmpty());
  EXPECT_THAT(After(PlacementProgress::kCopyPatience),
              ElementsAre("catch-up", "drain"));
  shard(0).clear_learners();
  shard(0).mutable_in_sync(0)->set_server(2);
  shard(0).set_primary(2);
  EXPECT_THAT(After(PlacementProgress::kCopyPatience / 2), IsEmpty());
}

TEST_F(PlacementProgressTest, DrainingTheLearnerEndsItsStall) {
  shard(0).add_learners()->set_server(2);
  EXPECT_THAT(After(PlacementProgress::kCopyPatience), ElementsAre("catch-up"));
  state_.mutable_servers(1)->set_drained(true);
  shard(0).clear_learners();
  EXPECT_THAT(After({}), IsEmpty());
}

TEST_F(PlacementProgressTest, ARebuildLimitGivesCopiesMoreTime) {
  state_.mutable_servers(0)->set_drained(true);
  shard(0).add_learners()->set_server(2);
  state_.set_rebuild_bytes_per_second(5'000'000);
  EXPECT_THAT(After(absl::Minutes(99)), IsEmpty());
  EXPECT_THAT(After(absl::Minutes(1)), ElementsAre("catch-up", "drain"));
  state_.set_rebuild_bytes_per_second(0);
  EXPECT_THAT(After(absl::Minutes(9)), IsEmpty());
  EXPECT_THAT(After(absl::Minutes(1)), ElementsAre("catch-up", "drain"));
}

TEST_F(PlacementProgressTest, AFailoverThatDoesNotEndIsStalled) {
  shard(1).set_fencing(true);
  EXPECT_THAT(After(PlacementProgress::kPatience), ElementsAre("failover"));
  progress_.Sample(nullptr);  // another coordinator leads
  EXPECT_THAT(troubles_.Update(), IsEmpty());
  state_.mutable_servers(0)->set_status(v1::SERVER_STATUS_DOWN);
  EXPECT_THAT(After(PlacementProgress::kPatience), IsEmpty());  // offline
}

}  // namespace
}  // namespace paramo
