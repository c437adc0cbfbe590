// One caller and four copies, in simulated time.
#include "common/serving/copy_ranking.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <vector>

namespace paramo::serving {
namespace {

class CopyRankingTest : public testing::Test {
 protected:
  // Makes calls with at most one hedge each. Returns how many took longer than
  // a healthy copy.
  int Call(int count) {
    int delayed = 0;
    for (int i = 0; i < count; ++i) {
      const std::vector<size_t> order = ranking_.ChooseOrder(now_);
      const absl::Duration delay = ranking_.SlowAfter("kind");
      const absl::Duration hedged = delay + latency_[order[1]];
      absl::Duration took = latency_[order[0]];
      ++asked_first_[order[0]];
      if (took > delay && ranking_.TryHedge() && hedged < took) {
        took = hedged;
        ranking_.ReportReply(order[1], "kind", took - delay, now_ + took);
        ranking_.ReportOvertaken(order[0], "kind", took, now_ + took);
      } else {
        ranking_.ReportReply(order[0], "kind", took, now_ + took);
      }
      now_ += took;
      longest_ = std::max(longest_, took);
      delayed += static_cast<int>(took > kHealthy);
    }
    return delayed;
  }

  static constexpr absl::Duration kHealthy = absl::Milliseconds(1);

  CopyRanking ranking_{4, /*first_turn=*/0};
  std::array<absl::Duration, 4> latency_ = {kHealthy, kHealthy, kHealthy,
                                            kHealthy};
  std::array<int, 4> asked_first_ = {};
  absl::Duration now_;
  absl::Duration longest_;
};

TEST_F(CopyRankingTest, ASlowCopyDelaysFewCallsBrieflyAndReturns) {
  EXPECT_EQ(Call(400), 0);
  EXPECT_EQ(asked_first_, (std::array{100, 100, 100, 100}));
  latency_[2] = absl::Milliseconds(100);
  // Probations double from 24 ms, so ten of them outlast 10,000 calls.
  EXPECT_LE(Call(10'000), 10);
  EXPECT_EQ(longest_, absl::Milliseconds(6));
  latency_[2] = kHealthy;
  Call(10'000);
  asked_first_ = {};
  Call(400);
  EXPECT_EQ(asked_first_, (std::array{100, 100, 100, 100}));
}

TEST_F(CopyRankingTest, AvoidsASlowCopyThatBeatsItsHedge) {
  Call(400);
  latency_[2] = absl::Microseconds(5900);
  EXPECT_LT(Call(10'000), 30);
}

TEST_F(CopyRankingTest, UselessHedgesAddATenthOfTheLoad) {
  int hedges = 0;
  for (int i = 0; i < 1000; ++i) {
    ranking_.ChooseOrder(now_);
    hedges += static_cast<int>(ranking_.TryHedge());
  }
  EXPECT_NEAR(hedges, 20 + 100, 1);
}

}  // namespace
}  // namespace paramo::serving
