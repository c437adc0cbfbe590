// Rule 3.14, with a model of servers that report as the real ones do.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <map>
#include <memory>
#include <set>
#include <tuple>

#include "common/base/random.h"
#include "tests/unit/server/coordinator/replica_sets_testing.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::UnorderedElementsAre;

class SickServersTest : public ReplicaSetsTest {
 protected:
  static constexpr absl::Duration kStep = absl::Milliseconds(50);
  using Pair = std::pair<uint32_t, uint32_t>;

  void Start(uint32_t replicas, uint32_t servers) {
    ReplicaSetsOptions options = Options(/*shards=*/8, replicas, servers);
    options.balance_after = absl::Seconds(10);
    sets_ = std::make_unique<ReplicaSets>(options);
    for (uint32_t server = 1; server <= servers; ++server) Up(*sets_, server);
    min_insync_ = replicas > 2 ? 2 : 1;
    hung_.clear();
    cut_.clear();
    owed_.clear();
    missed_.clear();
    moves_ = 0;
    longest_pause_ = {};
    committed_at_.assign(8, now_);
  }
  void Hang(uint32_t server) { hung_[server] = now_; }
  void Cut(uint32_t a, uint32_t b) { cut_[std::minmax(a, b)] = now_; }

  void Pass(double seconds) {
    for (const auto end = now_ + absl::Seconds(seconds); now_ < end;) {
      now_ += kStep;
      const std::vector<ReplicaSet> before = sets_->sets();
      ReportWaits();
      for (ShardId shard = 0; shard < before.size(); ++shard) Lead(shard);
      sets_->Tick(now_);
      for (ShardId shard = 0; shard < before.size(); ++shard) {
        moves_ += sets_->sets()[shard].primary != before[shard].primary;
      }
    }
  }

  int Led(uint32_t server) const {
    return static_cast<int>(
        std::ranges::count(sets_->sets(), server, &ReplicaSet::primary));
  }
  int Held(uint32_t server) const {
    int held = 0;
    for (const ReplicaSet& set : sets_->sets()) {
      held += std::ranges::count(set.in_sync, Life(server)) +
              std::ranges::count(set.learners, Life(server));
    }
    return held;
  }
  void ExpectInSync(size_t count) const {
    for (const ReplicaSet& set : sets_->sets()) {
      EXPECT_EQ(set.in_sync.size(), count);
    }
  }

  std::unique_ptr<ReplicaSets> sets_;
  std::map<uint32_t, absl::Duration> hung_;    // since when
  std::map<Pair, absl::Duration> cut_;         // likewise
  std::map<uint32_t, absl::Duration> missed_;  // by clients; likewise
  int moves_ = 0;
  absl::Duration longest_pause_;  // of any shard's commits

 private:
  void ReportWaits() {
    ProgressJudge& judge = sets_->progress();
    for (const auto& [server, since] : hung_) {
      judge.OnReport(server, {now_ - since, "the disk", false, {}}, now_);
    }
    for (const auto& [server, since] : missed_) {
      if (now_ >= since) judge.OnUnreachable(server, now_ - since, now_);
    }
    // Probes start after 0.5 s, and their silence is reported 2 s later.
    for (const auto& [link, since] : cut_) {
      const absl::Duration silence = now_ - since - absl::Milliseconds(500);
      if (silence < absl::Seconds(2)) continue;
      judge.OnLinkWait(link.first, link.second, silence);
    }
  }

  bool Acknowledges(uint32_t primary, uint32_t peer) const {
    return !hung_.contains(peer) && !cut_.contains(std::minmax(primary, peer));
  }

  // One step of a primary that always has pushes to commit.
  void Lead(ShardId shard) {
    const ReplicaSet set = sets_->sets()[shard];
    longest_pause_ = std::max(longest_pause_, now_ - committed_at_[shard]);
    if (hung_.contains(set.primary)) return;
    ReplicaNews news;
    news.shard = shard;
    news.from = Life(set.primary);
    news.epoch = set.epoch;
    bool commits =
        set.in_sync.size() >= min_insync_ && !missed_.contains(set.primary);
    for (const ServerLife& peer : set.in_sync) {
      absl::Duration& owed = owed_[{shard, set.term, peer.server}];
      owed = Acknowledges(set.primary, peer.server) ? absl::ZeroDuration()
                                                    : owed + kStep;
      commits = commits && owed == absl::ZeroDuration();
      if (owed <= absl::Seconds(1)) continue;
      news.kind = ReplicaNews::Kind::kDrop;
      news.peer = peer;
      news.waited = owed;
      sets_->OnNews(news, now_);
    }
    for (const ServerLife& peer : set.learners) {
      if (!Acknowledges(set.primary, peer.server)) continue;
      news.kind = ReplicaNews::Kind::kJoin;
      news.peer = peer;
      sets_->OnNews(news, now_);
    }
    if (commits) committed_at_[shard] = now_;
  }

  size_t min_insync_ = 1;
  std::map<std::tuple<ShardId, Epoch, uint32_t>, absl::Duration> owed_;
  std::vector<absl::Duration> committed_at_;
};

TEST_F(SickServersTest, Rule3_14_AHungServerLosesEverythingOnce) {
  Start(/*replicas=*/2, /*servers=*/3);
  const int led = Led(1);
  Hang(1);
  Pass(10);
  EXPECT_EQ(moves_, led);
  EXPECT_EQ(Held(1), 0);
  EXPECT_THAT(sets_->ListReplacedStalled(), ElementsAre(1));
  Pass(60);
  EXPECT_EQ(Held(1), 0);
  ExpectInSync(2);
  EXPECT_LT(longest_pause_, absl::Seconds(5.5));
}

TEST_F(SickServersTest, AHungServerIsNotAwaitedWhileItIsOutOfReach) {
  Start(/*replicas=*/2, /*servers=*/3);
  Hang(1);
  sets_->SetReach({{Life(1), Reach::kNone}}, now_);
  Pass(10);
  ASSERT_TRUE(sets_->OutOfReach(1));
  EXPECT_THAT(sets_->ListReplacedStalled(), ElementsAre(1));
}

TEST_F(SickServersTest, TheOnlyReplicaStaysAndIsAwaited) {
  Start(/*replicas=*/1, /*servers=*/3);
  Hang(1);
  Pass(30);
  EXPECT_TRUE(sets_->progress().IsSick(1));
  EXPECT_EQ(moves_, 0);
  EXPECT_THAT(sets_->ListReplacedStalled(), IsEmpty());
}

TEST_F(SickServersTest, AnIsolatedPrimaryRemovesNobody) {
  for (const uint32_t replicas : {2, 3}) {
    Start(replicas, /*servers=*/3);
    Cut(1, 2);
    Cut(1, 3);
    for (int step = 0; step < 200; ++step) {
      const int others = Held(2) + Held(3);
      Pass(0.05);
      ASSERT_GE(Held(2) + Held(3), others);
    }
    EXPECT_EQ(sets_->progress().SicknessOf(1), Sickness::kIsolated);
    EXPECT_EQ(Held(1), 0);
    ExpectInSync(2);
    EXPECT_LT(longest_pause_, absl::Seconds(6.5));
  }
}

TEST_F(SickServersTest, Rule3_14_TwoThatAgreeOutweighOne) {
  Start(/*replicas=*/3, /*servers=*/6);
  const ReplicaSet set = sets_->sets()[0];
  Cut(set.primary, set.in_sync[1].server);
  Cut(set.primary, set.in_sync[2].server);
  Pass(10);
  EXPECT_NE(sets_->sets()[0].primary, set.primary);
  EXPECT_THAT(sets_->sets()[0].in_sync,
              ::testing::IsSupersetOf({set.in_sync[1], set.in_sync[2]}));
  ExpectInSync(3);
}

TEST_F(SickServersTest, TwoReplicasAvoidABrokenPair) {
  Start(/*replicas=*/2, /*servers=*/3);
  Cut(1, 2);
  Pass(120);
  ExpectInSync(2);
  EXPECT_EQ(Held(3), 8);
  EXPECT_EQ(moves_, 0);
  // Neither end is evidently cut off, so the drop waits for the clients.
  EXPECT_LT(longest_pause_, absl::Seconds(7.5));
}

// The clients' first complaint arrives after the link has been judged.
TEST_F(SickServersTest, Rule3_14_TheEndThatClientsReachStays) {
  for (const uint32_t servers : {2, 3}) {
    Start(/*replicas=*/2, servers);
    Cut(1, 2);
    missed_[1] = now_ + absl::Seconds(5);
    for (int step = 0; step < 400; ++step) {
      const int held = Held(2);
      Pass(0.05);
      ASSERT_GE(Held(2), held);
    }
    EXPECT_EQ(Led(1), 0);
    EXPECT_LT(longest_pause_, absl::Seconds(7.5));
  }
}

// Server 3 is still considered stalled, so its links are not judged.
TEST_F(SickServersTest, APrimaryIsReplacedRightAfterAnotherServersStall) {
  Start(/*replicas=*/2, /*servers=*/3);
  Hang(3);
  Pass(10);
  hung_.clear();
  Cut(1, 2);
  Cut(1, 3);
  missed_[1] = now_ + absl::Seconds(5);
  Pass(30);
  EXPECT_EQ(Held(1), 0);
  ExpectInSync(2);
  EXPECT_LT(longest_pause_, absl::Seconds(7.5));
}

// The verdicts of the first fault are often still in force during the second.
TEST_F(SickServersTest, AFaultRightAfterAnotherPausesCommitsBriefly) {
  for (uint64_t seed = 1; seed <= 400; ++seed) {
    SCOPED_TRACE(seed);
    BitGen random(seed);
    const auto replicas = static_cast<uint32_t>(2 + random.Below(2));
    const auto servers = static_cast<uint32_t>(3 + random.Below(2));
    Start(replicas, servers);
    const auto lacks_replica = [&](const ReplicaSet& set) {
      return set.in_sync.size() < replicas;
    };
    for (const double seconds : {3 + 9 * random.Uniform(), 20.0}) {
      const auto victim = static_cast<uint32_t>(1 + random.Below(servers));
      const uint64_t kind = random.Below(4);
      if (kind == 0) Hang(victim);
      if (kind % 2 == 1) missed_[victim] = now_ + absl::Seconds(5);
      for (uint32_t peer = 1; kind >= 2 && peer <= servers; ++peer) {
        if (peer != victim) Cut(victim, peer);
      }
      Pass(seconds);
      hung_.clear();
      cut_.clear();
      missed_.clear();
      Pass(0.1 + random.Uniform());
      for (int i = 0; i < 60; ++i) {
        if (std::ranges::any_of(sets_->sets(), lacks_replica)) Pass(0.5);
      }
      ExpectInSync(replicas);
    }
    ASSERT_LT(longest_pause_, absl::Seconds(14));
  }
}

TEST_F(SickServersTest, ARecoveredLastBackupIsKept) {
  Start(/*replicas=*/2, /*servers=*/3);
  const ReplicaSet set = sets_->sets()[0];
  ReplicaNews news = News(*sets_, ReplicaNews::Kind::kDrop, set.primary,
                          set.in_sync[1].server);
  news.waited = absl::Milliseconds(20);
  sets_->OnNews(news, now_);
  EXPECT_EQ(sets_->sets()[0].in_sync, set.in_sync);
  EXPECT_EQ(sets_->sets()[0].epoch, set.epoch + 1);
}

TEST_F(SickServersTest, TheServerThatReachesBothEndsKeepsThreeReplicas) {
  Start(/*replicas=*/3, /*servers=*/3);
  const int led = Led(1) + Led(2);
  Cut(1, 2);
  Pass(120);
  ExpectInSync(3);
  EXPECT_EQ(Led(3), 8);
  EXPECT_EQ(moves_, led);
}

TEST_F(SickServersTest, ClientsMovePrimariesButRemoveNoReplica) {
  Start(/*replicas=*/2, /*servers=*/3);
  const int held = Held(1);
  missed_[1] = now_;
  Pass(5);
  EXPECT_EQ(Led(1), 0);
  EXPECT_EQ(Held(1), held);
  Pass(120);
  EXPECT_EQ(Led(1), 0);
  const auto shard = std::ranges::find_if(sets_->sets(), [](const auto& set) {
    return std::ranges::contains(set.in_sync, Life(1));
  });
  EXPECT_TRUE(absl::IsFailedPrecondition(
      sets_->Transfer(static_cast<ShardId>(shard - sets_->sets().begin()), 1)));
}

TEST_F(SickServersTest, AnIntermittentServerGetsNoPrimaryBack) {
  Start(/*replicas=*/3, /*servers=*/3);
  for (int round = 0; round < 10; ++round) {
    Hang(1);
    Pass(6);
    hung_.clear();
    Pass(7.5);
    EXPECT_EQ(Held(1), 0);
    Pass(25);
    EXPECT_EQ(Held(1), 8);  // nobody else can take the third replica
    ASSERT_EQ(Led(1), 0);
  }
  Pass(1000);
  EXPECT_GE(Led(1), 2);
}

TEST_F(SickServersTest, AHungSuccessorDoesNotBecomeTheOnlyReplica) {
  Start(/*replicas=*/2, /*servers=*/2);
  missed_[1] = now_;
  Pass(1.9);
  Hang(2);
  Pass(0.5);
  ASSERT_EQ(Led(2), 8);
  missed_.clear();
  Pass(10);
  EXPECT_EQ(Led(1), 8);
  EXPECT_EQ(Held(2), 0);
}

TEST_F(SickServersTest, ARecoveredBackupThatPushesNeedIsKept) {
  ReplicaSets sets = Three();
  ReplicaNews news = News(sets, ReplicaNews::Kind::kDrop, 1, 2);
  news.waited = absl::Milliseconds(20);
  sets.OnNews(news, now_);
  news.epoch = sets.sets()[0].epoch;
  news.peer = Life(3);
  sets.OnNews(news, now_);
  EXPECT_THAT(sets.sets()[0].in_sync, ElementsAre(Life(1), Life(3)));
  EXPECT_EQ(sets.sets()[0].epoch, news.epoch + 1);
}

TEST_F(SickServersTest, AFenceWaitsLongerForAReplicaThatIsWell) {
  ReplicaSets sets = Three();
  sets.progress().OnUnreachable(2, absl::Seconds(5), now_);
  Fence(sets, 1);
  sets.OnNews(Answer(sets, 2, 1, 8), now_);
  sets.Tick(now_ += absl::Seconds(2));
  sets.OnNews(Answer(sets, 3, 1, 8), now_);
  EXPECT_EQ(sets.sets()[0].primary, 3u);
  EXPECT_THAT(sets.sets()[0].in_sync, UnorderedElementsAre(Life(2), Life(3)));
}

TEST_F(SickServersTest, PushesDoNotWaitForAHoldDown) {
  ReplicaSets sets = Three();
  for (const uint32_t server : {2, 3}) {
    sets.ServerDown(Life(server), now_);
    sets.OnNews(News(sets, ReplicaNews::Kind::kDrop, 1, server), now_);
    Up(sets, server);
  }
  sets.Tick(now_);
  EXPECT_THAT(sets.sets()[0].learners, ElementsAre(Life(2)));
}

// Every server waits again and again, for up to 6 s at a time.
TEST_F(SickServersTest, GeneralOverloadMovesNoPrimary) {
  for (uint64_t seed = 1; seed <= 20; ++seed) {
    BitGen random(seed);
    const auto servers = static_cast<uint32_t>(3 + random.Below(4));
    Start(/*replicas=*/2, servers);
    std::map<uint32_t, std::pair<absl::Duration, absl::Duration>> waits;
    for (int step = 0; step < 1200; ++step) {
      now_ += kStep;
      for (uint32_t server = 1; server <= servers; ++server) {
        auto& [since, until] = waits[server];
        if (now_ >= until) {
          since = now_;
          until = now_ + absl::Seconds(2 + 4 * random.Uniform());
        }
        sets_->progress().OnReport(server, {now_ - since, "", false, {}}, now_);
      }
      sets_->Tick(now_);
      ASSERT_THAT(sets_->progress().verdicts(), IsEmpty()) << "seed " << seed;
    }
  }
}

TEST_F(SickServersTest, AnyFaultOfOneServerPausesCommitsBriefly) {
  for (uint64_t seed = 1; seed <= 100; ++seed) {
    SCOPED_TRACE(seed);
    BitGen random(seed);
    const auto replicas = static_cast<uint32_t>(2 + random.Below(2));
    const auto servers = static_cast<uint32_t>(3 + random.Below(4));
    Start(replicas, servers);
    const auto victim = static_cast<uint32_t>(1 + random.Below(servers));
    const uint64_t kind = random.Below(4);
    if (kind == 0) Hang(victim);
    if (kind == 1) missed_[victim] = now_;
    for (uint32_t peer = 1; kind >= 2 && peer <= servers; ++peer) {
      if (peer != victim && (kind == 2 || random.Below(2) == 0)) {
        Cut(victim, peer);
        Pass(0.3 * random.Uniform());
      }
    }
    Pass(20);
    EXPECT_LT(longest_pause_, absl::Seconds(9));
    EXPECT_LE(moves_, 16);
    for (const ReplicaSet& set : sets_->sets()) {
      EXPECT_GE(set.in_sync.size(), std::min(replicas, servers - 1));
    }
  }
}

}  // namespace
}  // namespace paramo
