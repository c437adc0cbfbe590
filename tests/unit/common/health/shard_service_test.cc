#include "common/health/shard_service.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "tests/unit/common/health/observed_cluster.h"

namespace paramo::health {
namespace {

using ::testing::ElementsAre;

// Server 1 leads the first shard, backs up the second, and lacks the third.
class ShardServiceTest : public ::testing::Test, public ObservedCluster {
 protected:
  ShardServiceTest() : ObservedCluster(3) {
    AddShard({1, 2});
    AddShard({3, 1});
    AddShard({2, 3});
  }

  void Silence(uint32_t id) {
    seen.processes[id] = {.address = server(id).address(),
                          .status = absl::UnavailableError(""),
                          .unreachable = true};
  }

  std::vector<std::string> States() const {
    std::vector<std::string> names;
    for (const ShardService service : ObserveShards(state, seen.processes)) {
      names.emplace_back(ShardServiceName(service));
    }
    return names;
  }
};

TEST_F(ShardServiceTest, ADeadPrimaryThatIsNotReplacedDoesNotServe) {
  server(1).set_status(v1::SERVER_STATUS_DOWN);
  EXPECT_THAT(States(), ElementsAre("primary down", "serving", "serving"));
  server(2).set_status(v1::SERVER_STATUS_DOWN);
  EXPECT_THAT(States(), ElementsAre("offline", "pulls only", "primary down"));
}

// A stalled backup that stays in sync has recovered, or is about to be dropped.
TEST_F(ShardServiceTest, AStalledPrimaryDoesNotServe) {
  server(1).set_sickness(v1::SICKNESS_STALLED);
  EXPECT_THAT(States(), ElementsAre("primary stalled", "serving", "serving"));
}

TEST_F(ShardServiceTest, AFailedBackupThatCannotBeDroppedStopsPushes) {
  for (int i = 0; i < 4; ++i) {
    state.add_servers()->set_status(v1::SERVER_STATUS_DOWN);
  }
  server(1).set_sickness(v1::SICKNESS_STALLED);
  server(2).add_broken_links(3);
  server(3).add_broken_links(2);
  EXPECT_THAT(States(),
              ElementsAre("primary stalled", "pulls only", "pulls only"));
}

TEST_F(ShardServiceTest, ASilentBackupCountsOnlyIfTheStateIsInDoubt) {
  Silence(1);
  EXPECT_THAT(States(), ElementsAre("no answer", "serving", "serving"));
  const Process leader = seen.processes[0];
  for (const auto& [metric, value] :
       {std::pair{"paramo_coordinator_state_version", 0},  // no leader
        std::pair{"paramo_coordinator_state_version", 2},  // an old state
        std::pair{"paramo_coordinator_servers_unheard", 1}}) {
    seen.processes[0] = leader;
    seen.processes[0].metrics[metric] = value;
    EXPECT_THAT(States(), ElementsAre("no answer", "pulls only", "serving"))
        << metric << " " << value;
  }
}

TEST_F(ShardServiceTest, AHandoverOfRebalancingIsNoFault) {
  seen.processes[0].metrics["paramo_coordinator_state_version"] = 2;
  seen.processes[1].served_shards.clear();
  EXPECT_THAT(States(), ElementsAre("waiting", "serving", "serving"));
  state.mutable_moves()->set_primaries(1);
  EXPECT_THAT(States(), ElementsAre("serving", "serving", "serving"));
  EXPECT_THAT(ListUnconfirmed(state, seen.processes), ElementsAre(0));
  seen.processes[0].metrics["paramo_coordinator_servers_unheard"] = 1;
  EXPECT_THAT(States(), ElementsAre("waiting", "serving", "serving"));
}

TEST_F(ShardServiceTest, APrimaryWaitsUnlessAnotherServerHasTakenOver) {
  seen.processes[0].metrics.clear();
  seen.processes[1].served_shards.clear();
  EXPECT_THAT(States(), ElementsAre("waiting", "serving", "serving"));
  seen.processes[2].served_shards.push_back(0);
  EXPECT_THAT(States(), ElementsAre("serving", "serving", "serving"));
}

}  // namespace
}  // namespace paramo::health
