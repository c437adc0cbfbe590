#include "common/health/zone_check.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "tests/unit/common/health/observed_cluster.h"

namespace paramo::health {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::Key;
using ::testing::Pair;

// Has one server for each letter of `zones`, and one shard.
struct ZonedCluster : ObservedCluster {
  ZonedCluster(const std::string& zones, const std::vector<uint32_t>& in_sync)
      : ObservedCluster(zones.size()) {
    for (uint32_t id = 1; id <= zones.size(); ++id) {
      server(id).set_zone(zones.substr(id - 1, 1));
    }
    state.set_replicas(in_sync.size());
    AddShard(in_sync);
  }
};

TEST(ZoneCheck, MoreThanHalfOfTheServersIsCritical) {
  EXPECT_THAT(FindCriticalZones(ZonedCluster("aab", {1, 3}).state),
              ElementsAre(Key("a")));
  EXPECT_THAT(FindCriticalZones(ZonedCluster("aabb", {1, 3}).state), IsEmpty());
}

TEST(ZoneCheck, TooFewReplicasElsewhereIsCritical) {
  EXPECT_THAT(FindCriticalZones(ZonedCluster("aabb", {1, 2, 3}).state),
              ElementsAre(Pair("a",
                               "1 of 1 shards would have too few "
                               "replicas for pushes")));
  EXPECT_THAT(FindCriticalZones(ZonedCluster("aabb", {3, 4}).state),
              ElementsAre(Key("b")));
}

TEST(ZoneCheck, OneZoneOrOneReplicaIsNotExamined) {
  EXPECT_FALSE(Zones(ZonedCluster("aaa", {1, 2}).seen));
  EXPECT_FALSE(Zones(ZonedCluster("aab", {1}).seen));
}

TEST(ZoneCheck, AnOutageDoesNotChangeTheLayoutButARetirementDoes) {
  ZonedCluster cluster("aabb", {1, 3});
  cluster.AddShard({2});  // it has lost its backup
  cluster.server(4).set_status(v1::SERVER_STATUS_DOWN);
  EXPECT_THAT(FindCriticalZones(cluster.state), IsEmpty());
  cluster.server(4).set_drained(true);
  EXPECT_THAT(FindCriticalZones(cluster.state), ElementsAre(Key("a")));
}

TEST(ZoneCheck, DrainingAServerEvensOutTheZonesAtOnce) {
  ZonedCluster cluster("aab", {1, 3});
  EXPECT_THAT(FindCriticalZones(cluster.state), ElementsAre(Key("a")));
  cluster.server(2).set_drained(true);
  EXPECT_THAT(FindCriticalZones(cluster.state), IsEmpty());
}

// Has one server for each letter of `hosts`, and one shard.
struct HostedCluster : ObservedCluster {
  HostedCluster(const std::string& hosts, const std::vector<uint32_t>& in_sync)
      : ObservedCluster(hosts.size()) {
    for (uint32_t id = 1; id <= hosts.size(); ++id) {
      server(id).set_host(hosts.substr(id - 1, 1));
    }
    state.set_replicas(in_sync.size());
    AddShard(in_sync);
  }

  Finding Examine() const { return CheckHosts(seen).value_or(Finding()); }
  bool IsReported() const {
    return Examine().found.contains("several replicas on one host");
  }
};

TEST(HostCheck, WarnsIfTheLossOfOneHostWouldStopTraining) {
  const Finding uneven = HostedCluster("aab", {1, 3}).Examine();
  EXPECT_EQ(uneven.verdict, Verdict::kCare);
  EXPECT_THAT(uneven.found, HasSubstr("it has 2 of 3 servers"));
  EXPECT_NE(HostedCluster("aabb", {1, 3}).Examine().verdict, Verdict::kCare);
  EXPECT_NE(HostedCluster("abc", {1, 2}).Examine().verdict, Verdict::kCare);
}

TEST(HostCheck, ReportsOnlyReplicasThatCouldUseMoreHosts) {
  EXPECT_TRUE(HostedCluster("aab", {1, 2}).IsReported());
  EXPECT_TRUE(HostedCluster("aabc", {1, 2, 3}).IsReported());
  EXPECT_FALSE(HostedCluster("aab", {1, 3}).IsReported());
  EXPECT_FALSE(HostedCluster("aabb", {1, 2, 3}).IsReported());
  EXPECT_FALSE(CheckHosts(HostedCluster("aaa", {1, 2}).seen));
  EXPECT_FALSE(CheckHosts(HostedCluster("aab", {1}).seen));
}

TEST(HostCheck, AHostThatIsDownOrDrainedIsNoAlternative) {
  HostedCluster cluster("aabc", {1, 2});
  cluster.server(3).set_drained(true);
  EXPECT_TRUE(cluster.IsReported());
  cluster.server(4).set_status(v1::SERVER_STATUS_DOWN);
  EXPECT_FALSE(cluster.IsReported());
}

TEST(HostCheck, AnOlderCoordinatorReportsNoHosts) {
  ZonedCluster cluster("aab", {1, 2});
  EXPECT_FALSE(CheckHosts(cluster.seen));
}

TEST(HostCheck, TheAdviceNamesWhatTheReplicasWaitFor) {
  HostedCluster cluster("aab", {1, 2});
  EXPECT_THAT(cluster.Examine().advice, HasSubstr("--balance-after"));
  cluster.state.mutable_moves()->set_replicas(1);
  EXPECT_THAT(cluster.Examine().advice, HasSubstr("wait until"));
  cluster.state.mutable_moves()->set_without_room(1);
  EXPECT_THAT(cluster.Examine().advice, HasSubstr("disk space"));
}

}  // namespace
}  // namespace paramo::health
