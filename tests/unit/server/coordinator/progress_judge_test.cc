#include "server/coordinator/placement/progress_judge.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <functional>

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;

class ProgressJudgeTest : public ::testing::Test {
 protected:
  using Each = std::function<void(absl::Duration elapsed)>;

  // Calls `each` and then Tick every 50 ms.
  void Pass(double seconds, const Each& each = [](absl::Duration) {}) {
    const absl::Duration start = now_;
    while (now_ - start < absl::Seconds(seconds)) {
      now_ += absl::Milliseconds(50);
      each(now_ - start);
      judge_.Tick(up_, now_);
    }
  }
  void Waits(uint32_t server, absl::Duration waited) {
    ProgressNews news;
    news.waited = waited;
    news.cause = "the disk";
    judge_.OnReport(server, news, now_);
  }
  void Hang(uint32_t server, double seconds) {
    Pass(seconds, [&](absl::Duration elapsed) { Waits(server, elapsed); });
  }

  ProgressJudge judge_{ProgressTimes()};
  ProgressJudge::Servers up_ = {{1, {}}, {2, {}}, {3, {}}};
  absl::Duration now_ = absl::Seconds(1000);
};

TEST_F(ProgressJudgeTest, AHungServerIsStalledAfterFourSeconds) {
  Pass(5, [&](absl::Duration elapsed) {
    EXPECT_EQ(judge_.IsSick(1), elapsed > absl::Seconds(4)) << elapsed;
    Waits(1, elapsed);
  });
  EXPECT_EQ(judge_.SicknessOf(1), Sickness::kStalled);
  EXPECT_EQ(judge_.verdicts().at(1).cause, "the disk");
  EXPECT_EQ(judge_.verdicts().size(), 1u);
}

// Each write adds 1.5 s and leaks 0.25 s, so the third one convicts.
TEST_F(ProgressJudgeTest, RepeatedLongWaitsAddUp) {
  Hang(1, 2.5);
  Hang(1, 2.5);
  EXPECT_FALSE(judge_.IsSick(1));
  Hang(1, 2.5);
  EXPECT_TRUE(judge_.IsSick(1));
}

TEST_F(ProgressJudgeTest, RareWaitsAndSingleReportsAreForgotten) {
  for (int i = 0; i < 20; ++i) {
    Hang(1, 3.5);
    Waits(2, absl::Hours(1));
    Pass(9);
    ASSERT_THAT(judge_.verdicts(), IsEmpty());
  }
  EXPECT_FALSE(judge_.needs_tick());
}

TEST_F(ProgressJudgeTest, Invariant1_EqualSlownessConvictsNobody) {
  up_[4] = up_[5] = up_[6] = {.answers = true, .holds = false};
  Pass(60, [&](absl::Duration elapsed) {
    for (const uint32_t server : {1, 2, 3}) Waits(server, elapsed);
    ASSERT_THAT(judge_.verdicts(), IsEmpty());
  });
}

TEST_F(ProgressJudgeTest, Invariant1_TwoOfThreeTakeLonger) {
  Pass(11, [&](absl::Duration elapsed) {
    EXPECT_EQ(judge_.IsSick(1), elapsed > absl::Seconds(10)) << elapsed;
    for (const uint32_t server : {1, 2}) Waits(server, elapsed);
  });
  EXPECT_TRUE(judge_.IsSick(2));
}

TEST_F(ProgressJudgeTest, Invariant1_AmongLoadedServersOnlyAHangConvicts) {
  Pass(11, [&](absl::Duration elapsed) {
    EXPECT_EQ(judge_.IsSick(1), elapsed > absl::Seconds(10)) << elapsed;
    Waits(1, elapsed);
    for (const uint32_t server : {2, 3}) Waits(server, absl::Milliseconds(250));
  });
  EXPECT_FALSE(judge_.Explains(2, absl::Seconds(1)));
}

TEST_F(ProgressJudgeTest, AStartingServerIsNotStalled) {
  Pass(20, [&](absl::Duration elapsed) {
    judge_.OnReport(1, {elapsed, "replay", /*starting=*/true, {}}, now_);
    judge_.OnLinkWait(2, 1, elapsed);
  });
  EXPECT_THAT(judge_.verdicts(), IsEmpty());
  EXPECT_TRUE(judge_.Explains(1, absl::Seconds(20)));
}

TEST_F(ProgressJudgeTest, EachRelapseDoublesTheProbation) {
  for (const int probation : {30, 60, 120}) {
    Hang(1, 5);
    Pass(7.9);
    EXPECT_TRUE(judge_.IsSick(1));
    Pass(probation);
    EXPECT_FALSE(judge_.IsSick(1));
    EXPECT_TRUE(judge_.IsOnProbation(1));
    Pass(0.2);
    EXPECT_THAT(judge_.verdicts(), IsEmpty());
  }
}

TEST_F(ProgressJudgeTest, OneBrokenLinkIsolatesNeitherEnd) {
  Pass(10, [&](absl::Duration elapsed) { judge_.OnLinkWait(2, 1, elapsed); });
  EXPECT_THAT(judge_.verdicts().at(1).broken_links, ElementsAre(2));
  EXPECT_THAT(judge_.verdicts().at(2).broken_links, ElementsAre(1));
  EXPECT_FALSE(judge_.IsSick(1) || judge_.IsSick(2));
  Pass(8);
  EXPECT_FALSE(judge_.IsBroken(1, 2));
  EXPECT_TRUE(judge_.IsLinkOnProbation(1, 2));
}

TEST_F(ProgressJudgeTest, ASilentNetworkIsolatesNobody) {
  Pass(20, [&](absl::Duration elapsed) {
    judge_.OnLinkWait(1, 2, elapsed);
    judge_.OnLinkWait(1, 3, elapsed);
    judge_.OnLinkWait(2, 3, elapsed - absl::Seconds(2));
    for (const uint32_t server : {1, 2, 3}) ASSERT_FALSE(judge_.IsSick(server));
  });
}

TEST_F(ProgressJudgeTest, Invariant2_AHungEndIsNoBrokenLink) {
  up_[3].answers = false;
  Pass(20, [&](absl::Duration elapsed) {
    Waits(1, elapsed);
    judge_.OnLinkWait(2, 1, elapsed);
    judge_.OnLinkWait(2, 3, elapsed);
  });
  EXPECT_FALSE(judge_.HasLinkOnProbation());
}

TEST_F(ProgressJudgeTest, Invariant3_AClientThatMissesMostIsIgnored) {
  Pass(20, [&](absl::Duration elapsed) {
    for (const uint32_t id : {1, 2}) judge_.OnUnreachable(id, elapsed, now_);
    ASSERT_THAT(judge_.verdicts(), IsEmpty());
  });
  Pass(9,
       [&](absl::Duration elapsed) { judge_.OnUnreachable(1, elapsed, now_); });
  EXPECT_EQ(judge_.SicknessOf(1), Sickness::kUnreached);
}

}  // namespace
}  // namespace paramo
