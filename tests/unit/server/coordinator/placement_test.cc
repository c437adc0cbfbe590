// Where shards end up, and how they get there. PlacedCluster checks in every
// step that no shard loses a replica or a zone to a move.
#include <gtest/gtest.h>

#include <iterator>
#include <random>
#include <tuple>

#include "absl/strings/str_cat.h"
#include "tests/unit/server/coordinator/placed_cluster.h"

namespace paramo {
namespace {

// The parameters are the replicas and the number of zones.
class PlacementTest
    : public ::testing::TestWithParam<std::tuple<uint32_t, uint32_t>> {
 protected:
  static int replicas() { return static_cast<int>(std::get<0>(GetParam())); }
  static uint32_t zones() { return std::get<1>(GetParam()); }

  static PlacedCluster Make(uint32_t shards, uint32_t servers,
                            uint32_t seed = 1) {
    return {shards, std::get<0>(GetParam()), servers, zones(), seed};
  }

  // The replicas of a server, rounded up.
  static int ShareOf(const PlacedCluster& cluster) {
    const auto servers = std::ssize(cluster.servers());
    return (std::ssize(cluster.sets().sets()) * replicas() - 1) / servers + 1;
  }

  static void ExpectWellPlaced(const PlacedCluster& cluster) {
    const PlacedCluster::Load load = cluster.ComputeLoad();
    EXPECT_LT(PlacedCluster::Most(load.peers), 3 * replicas());
    std::map<uint32_t, int> zone_sizes;
    for (const uint32_t id : cluster.servers()) {
      ++zone_sizes[zones() == 0 ? id : id % zones()];
    }
    const int largest = PlacedCluster::Most(zone_sizes);
    const int smallest = largest - PlacedCluster::Spread(zone_sizes);
    if (largest * replicas() > std::ssize(cluster.servers())) {
      // The zones rule out an even load. With as many zones as replicas, the
      // smallest zone holds every shard.
      if (std::ssize(zone_sizes) != replicas()) return;
      EXPECT_LE(PlacedCluster::Most(load.held),
                std::ssize(cluster.sets().sets()) / smallest + 2);
      return;
    }
    EXPECT_LE(PlacedCluster::Spread(load.held), 2);
    EXPECT_LE(PlacedCluster::Spread(load.led), 1);
    EXPECT_LE(PlacedCluster::Most(load.inherited),
              PlacedCluster::Most(load.led) / 2 + 1);
  }
};

INSTANTIATE_TEST_SUITE_P(ReplicasAndZones, PlacementTest,
                         ::testing::Values(std::tuple(2u, 0u),
                                           std::tuple(2u, 2u),
                                           std::tuple(2u, 3u),
                                           std::tuple(3u, 0u),
                                           std::tuple(3u, 3u)));

TEST_P(PlacementTest, ANewClusterOfAnySizeNeedsNoMove) {
  for (uint32_t servers = 3; servers <= 66; ++servers) {
    SCOPED_TRACE(servers);
    PlacedCluster cluster = Make(256, servers);
    ExpectWellPlaced(cluster);
    cluster.RestartCoordinator();
    cluster.Tick();
    EXPECT_EQ(cluster.sets().CountMoves(), PendingMoves());
  }
}

TEST_P(PlacementTest, OneServerMoreOrLessMovesAFewSharesOfALargeCluster) {
  PlacedCluster cluster = Make(1024, 64);
  for (int step = 0; step < 6; ++step) {
    SCOPED_TRACE(step);
    if (step < 2) cluster.Add(1);
    if (step >= 2 && step < 4) cluster.Drain(7 * step);
    if (step >= 4) cluster.Kill(7 * step);
    cluster.Settle();
    ExpectWellPlaced(cluster);
    // At worst, one copyset is formed or dissolved.
    const PlacedCluster::Work work = cluster.TakeWork();
    EXPECT_LE(work.copies, 3 * replicas() * ShareOf(cluster));
    EXPECT_LE(work.transfers, 3 * replicas() * ShareOf(cluster));
  }
}

TEST_P(PlacementTest, AddedServersGetTheirShareInParallel) {
  PlacedCluster cluster = Make(240, 12);
  cluster.Add(12);
  cluster.Tick();
  const PendingMoves moves = cluster.sets().CountMoves();
  EXPECT_EQ(moves.replicas, 120u * replicas());
  EXPECT_TRUE(moves.waiting);
  cluster.Settle();
  ExpectWellPlaced(cluster);
  const PlacedCluster::Work work = cluster.TakeWork();
  EXPECT_EQ(work.copies, 120 * replicas());
  EXPECT_EQ(work.copies_per_server, kMovesPerServer);
  EXPECT_GE(work.copies_at_once, 12 * kMovesPerServer * 3 / 4);
  EXPECT_LE(work.ticks * PlacedCluster::kTick, absl::Seconds(10));
}

TEST_P(PlacementTest, ANewServerLeadsAShardInTheRoundAfterItJoins) {
  PlacedCluster cluster = Make(256, 12);
  cluster.Add(12);
  while (cluster.ComputeLoad().held[13] == 0) cluster.Tick();
  cluster.Tick();
  EXPECT_GT(cluster.ComputeLoad().led[13], 0);
  EXPECT_GT(cluster.sets().CountMoves().replicas, 64u);
}

TEST_P(PlacementTest, AClusterOfRelease060FormsCopysetsGradually) {
  PlacedCluster cluster = Make(512, 24);
  cluster.ScatterAsRelease060();
  ASSERT_GE(PlacedCluster::Most(cluster.ComputeLoad().peers), 12);
  const int held = PlacedCluster::Most(cluster.ComputeLoad().held);
  cluster.Settle();
  ExpectWellPlaced(cluster);
  const PlacedCluster::Work work = cluster.TakeWork();
  EXPECT_LE(work.copies_per_server, kMovesPerServer);
  EXPECT_LE(work.held_max, held + kMovesPerServer + 1);
}

TEST_P(PlacementTest, AServerThatReturnsBeforeRebalancingKeepsItsCopyset) {
  PlacedCluster cluster = Make(256, 24);
  const auto copysets = cluster.copysets();
  cluster.Kill(5);
  for (int i = 0; i < 4; ++i) cluster.Tick();
  cluster.Start(5);
  cluster.Settle();
  EXPECT_EQ(cluster.copysets(), copysets);
  ExpectWellPlaced(cluster);
}

// Changes and restarts of the coordinator also interrupt moves.
TEST_P(PlacementTest, AnyHistoryEndsWellPlaced) {
  for (uint32_t seed = 1; seed <= 10; ++seed) {
    SCOPED_TRACE(absl::StrCat("seed ", seed));
    std::mt19937 random(seed);
    PlacedCluster cluster = Make(128, 12 + random() % 10, seed);
    for (int step = 0; step < 8; ++step) {
      const uint32_t server = *std::next(cluster.servers().begin(),
                                         random() % cluster.servers().size());
      const uint32_t action = random() % 5;
      if (action < 2) cluster.Add(1 + random() % 3);
      if (action == 2) cluster.Drain(server);
      if (action == 3) cluster.RestartCoordinator();
      if (action == 4) {
        cluster.Kill(server);
        cluster.Settle();  // a second failure could take a shard offline
      }
      for (uint32_t i = random() % 20; i > 0; --i) cluster.Tick();
    }
    cluster.Settle();
    ExpectWellPlaced(cluster);
    cluster.TakeWork();
    cluster.RestartCoordinator();
    cluster.Settle();
    EXPECT_EQ(cluster.TakeWork().ticks, 0);
  }
}

TEST(CopysetsTest, FewPairsOfSixteenServersHoldBothReplicasOfAShard) {
  const PlacedCluster::Load load = PlacedCluster(256, 2, 16, 0).ComputeLoad();
  // Four copysets with 6 pairs each are 24 of the 120 pairs.
  for (const auto& [server, peers] : load.peers) EXPECT_EQ(peers, 3);
  EXPECT_EQ(PlacedCluster::Most(load.inherited), 6);  // 16 / 3, rounded up
}

TEST(CopysetsTest, AZoneWithOneServerHoldsEveryShard) {
  Zones zones;
  std::vector<uint32_t> servers;
  for (uint32_t id = 1; id <= 16; ++id) {
    servers.push_back(id);
    zones.Set(id, id == 1 ? "small" : "large", /*host=*/"");
  }
  const auto copysets = FormCopysets(servers, {}, zones, {}, 2);
  ASSERT_EQ(copysets.size(), 1u);
  for (const ShardServers& one :
       PlaceShards(copysets, Placement(64), zones, 2)) {
    EXPECT_EQ(std::ranges::count(one, 1u), 1);
  }
}

}  // namespace
}  // namespace paramo
