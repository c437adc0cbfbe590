// Placement by zone and host, and the reservations of a stopping server.
#include <random>

#include "tests/unit/server/coordinator/replica_sets_testing.h"

namespace paramo {
namespace {

class ZonesTest : public ReplicaSetsTest {
 protected:
  // Lets every learner join at once. Returns false if changes never end.
  bool Converge(ReplicaSets& sets) {
    for (int step = 0, quiet = 0; step < 1000; ++step) {
      sets.Tick(now_ += absl::Seconds(1));
      const std::set<ShardId> changed = sets.TakeChanged();
      quiet = changed.empty() ? quiet + 1 : 0;
      if (quiet == 3) return true;
      for (const ShardId shard : changed) {
        const ReplicaSet& set = sets.sets()[shard];
        if (set.learners.empty()) continue;
        sets.OnNews({ReplicaNews::Kind::kJoin, shard, Life(set.primary),
                     set.epoch, set.learners[0], 0, 0, std::nullopt},
                    now_);
      }
    }
    return false;
  }

  // One shard on servers 1 and 2 of three; server 1 has stopped in order.
  ReplicaSets AfterPlannedStop() {
    ReplicaSetsOptions options = Options(1, 2, 3);
    options.restart_grace = absl::Minutes(1);
    ReplicaSets sets(options);
    for (const uint32_t server : {1, 2, 3}) Up(sets, server);
    sets.SetStopping(1, {0});
    sets.Tick(now_);
    EXPECT_EQ(sets.sets()[0].primary, 2U);
    sets.ServerDown(Life(1), now_);
    sets.OnNews(News(sets, ReplicaNews::Kind::kDrop, 2, 1), now_);
    sets.Tick(now_ += absl::Seconds(59));
    EXPECT_TRUE(sets.sets()[0].learners.empty());
    return sets;
  }
};

TEST_F(ZonesTest, ReplicasUseAsManyZonesAsTheyCan) {
  for (uint32_t seed = 0; seed < 40; ++seed) {
    SCOPED_TRACE(seed);
    std::mt19937 random(seed);
    ReplicaSetsOptions options = Options(16, 2 + seed % 2, 3);
    options.balance_after = absl::Seconds(1);
    ReplicaSets sets(options);
    std::map<uint32_t, std::string> zones;
    std::set<std::string> all;
    for (uint32_t server = 1; server <= 8; ++server) {
      all.insert(zones[server] = std::to_string(random() % 4));
      sets.SetZone(server, zones[server]);
      Up(sets, server);
      if (server < 3) continue;
      ASSERT_TRUE(server == 3 || Converge(sets));
      for (const ReplicaSet& set : sets.sets()) {
        std::set<std::string> used;
        for (const ServerLife& life : set.in_sync) {
          used.insert(zones[life.server]);
        }
        ASSERT_EQ(set.in_sync.size(), options.replicas);
        ASSERT_EQ(used.size(), std::min(all.size(), set.in_sync.size()));
      }
    }
  }
}

// The clusters grow to several copysets, with hosts of very different sizes.
TEST_F(ZonesTest, ReplicasUseAsManyHostsAsTheyCanWithAndWithoutZones) {
  for (uint32_t seed = 0; seed < 60; ++seed) {
    SCOPED_TRACE(seed);
    std::mt19937 random(seed);
    ReplicaSetsOptions options = Options(32, 2 + seed % 3, 4);
    options.balance_after = absl::Seconds(1);
    ReplicaSets sets(options);
    const uint32_t host_count = 1 + random() % 8;
    const uint32_t zone_count = random() % 4;
    const auto name_zone = [&](uint32_t host) {
      return zone_count == 0 ? "" : std::to_string(host % zone_count);
    };
    std::map<uint32_t, uint32_t> hosts;
    const auto count_domains = [&](const std::vector<ServerLife>& lives) {
      std::set<std::string> used_zones;
      std::set<uint32_t> used_hosts;
      for (const ServerLife& life : lives) {
        used_zones.insert(name_zone(hosts[life.server]));
        used_hosts.insert(hosts[life.server]);
      }
      return std::pair(std::min<size_t>(used_zones.size(), options.replicas),
                       std::min<size_t>(used_hosts.size(), options.replicas));
    };
    std::vector<ServerLife> all;
    for (uint32_t server = 1; server <= 18; ++server) {
      const uint32_t limit = 1 + random() % host_count;
      const uint32_t host = hosts[server] = random() % limit;
      sets.SetZone(server, name_zone(host), std::to_string(host));
      Up(sets, server);
      all.push_back(Life(server));
      if (server < 4 || server % 2 == 1) continue;
      ASSERT_TRUE(server == 4 || Converge(sets));
      for (const ReplicaSet& set : sets.sets()) {
        ASSERT_EQ(set.in_sync.size(), options.replicas);
        ASSERT_EQ(count_domains(set.in_sync), count_domains(all)) << server;
      }
    }
  }
}

TEST_F(ZonesTest, OneHostIsPlacedLikeUnknownHosts) {
  for (uint32_t servers = 2; servers <= 20; ++servers) {
    const ReplicaSetsOptions options = Options(64, 2 + servers % 2, servers);
    ReplicaSets known(options);
    ReplicaSets unknown(options);
    for (uint32_t server = 1; server <= servers; ++server) {
      known.SetZone(server, "", "host");
      Up(known, server);
      Up(unknown, server);
    }
    for (ShardId shard = 0; shard < options.shard_count; ++shard) {
      ASSERT_EQ(known.sets()[shard].in_sync, unknown.sets()[shard].in_sync)
          << servers << " servers";
    }
  }
}

TEST_F(ZonesTest, AServerThatReturnsInTimeGetsItsShardBack) {
  ReplicaSets sets = AfterPlannedStop();
  Up(sets, 1);
  sets.Tick(now_);
  EXPECT_EQ(sets.sets()[0].learners, std::vector{Life(1)});
}

TEST_F(ZonesTest, TheShardIsCopiedWhenTheGraceEnds) {
  ReplicaSets sets = AfterPlannedStop();
  sets.Tick(now_ + absl::Seconds(1));
  EXPECT_EQ(sets.sets()[0].learners, std::vector{Life(3)});
}

TEST_F(ZonesTest, TheShardIsCopiedWhenItsLastReplicaBeginsToStop) {
  ReplicaSets sets = AfterPlannedStop();
  sets.SetStopping(2, {0});
  sets.Tick(now_);
  EXPECT_EQ(sets.sets()[0].learners, std::vector{Life(3)});
}

TEST_F(ZonesTest, AReadOnlyShardIsCopiedDuringTheGrace) {
  ReplicaSetsOptions options = Options(1, 3, 5);
  options.restart_grace = absl::Minutes(1);
  ReplicaSets sets(options);
  for (const uint32_t server : {1, 2, 3, 4, 5}) Up(sets, server);
  for (const uint32_t server : {2, 3}) {
    EXPECT_TRUE(sets.sets()[0].learners.empty());
    sets.SetStopping(server, {0});
    sets.ServerDown(Life(server), now_);
    sets.OnNews(News(sets, ReplicaNews::Kind::kDrop, 1, server), now_);
    sets.Tick(now_);
  }
  EXPECT_EQ(sets.sets()[0].learners, std::vector{Life(4)});
}

}  // namespace
}  // namespace paramo
