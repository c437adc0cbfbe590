// The grace of a server that is loading its store.
#include "server/coordinator/placement/graces.h"

#include <gtest/gtest.h>

#include "tests/unit/server/coordinator/replica_sets_testing.h"

namespace paramo {
namespace {

constexpr absl::Duration kLoadingGrace = absl::Minutes(1);

// One shard has replicas on servers 1 and 2, and server 2 has crashed.
class LoadingGraceTest : public ReplicaSetsTest {
 protected:
  static ReplicaSetsOptions OptionsWithGrace() {
    ReplicaSetsOptions options = Options(1, 2, 2);
    options.crash_grace = options.restart_grace = kLoadingGrace;
    return options;
  }

  LoadingGraceTest() {
    for (const uint32_t server : {1, 2, 3}) Up(sets_, server);
    sets_.ServerDown(Life(2), now_);
    ReplicaNews drop = News(sets_, ReplicaNews::Kind::kDrop, 1);
    drop.peer = Life(2);
    sets_.OnNews(drop, now_);
    Pass(kLoadingGrace / 2);
  }

  void Pass(absl::Duration time) { sets_.Tick(now_ += time); }
  void LoadFor(uint64_t process, absl::Duration time) {
    for (const absl::Duration end = now_ + time; now_ < end;) {
      sets_.graces().OnLoading(2, process);
      Pass(absl::Seconds(1));
    }
  }
  bool IsReplaced() const { return !sets_.sets()[0].learners.empty(); }

  ReplicaSets sets_{OptionsWithGrace()};
};

TEST_F(LoadingGraceTest, LastsWhileTheLoadAdvancesAndEndsWhenItHangs) {
  LoadFor(/*process=*/7, 20 * kLoadingGrace);
  Pass(kLoadingGrace - absl::Seconds(2));
  EXPECT_FALSE(IsReplaced());
  Pass(absl::Seconds(2));
  EXPECT_TRUE(IsReplaced());
  EXPECT_FALSE(sets_.graces().OnLoading(2, /*process=*/8));
  EXPECT_FALSE(sets_.graces().IsAwaited(2));
}

TEST_F(LoadingGraceTest, EndsForAServerThatAlwaysDiesWhileLoading) {
  for (uint64_t process = 1; process <= Graces::kLoadsMax; ++process) {
    LoadFor(process, 2 * kLoadingGrace);
  }
  EXPECT_FALSE(IsReplaced());
  LoadFor(Graces::kLoadsMax + 1, kLoadingGrace);
  EXPECT_TRUE(IsReplaced());
}

TEST_F(LoadingGraceTest, ARefillDoesNotChangeWhatIsStored) {
  const auto stored = [this] {
    return sets_.graces().Save(2).value_or(Grace()).left;
  };
  EXPECT_TRUE(sets_.graces().OnLoading(2, /*process=*/7));
  const absl::Duration refilled = stored();
  EXPECT_GT(refilled, kLoadingGrace * 0.9);
  Pass(absl::Seconds(1));
  EXPECT_EQ(stored(), refilled);
  EXPECT_FALSE(sets_.graces().OnLoading(2, /*process=*/7));
  EXPECT_EQ(stored(), refilled);
}

}  // namespace
}  // namespace paramo
