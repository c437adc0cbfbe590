#include "server/service/ticks/tick_schedule.h"

#include <gtest/gtest.h>

#include <vector>

namespace paramo {
namespace {

// Runs a schedule as ShardHost does, in simulated time.
class TickScheduleTest : public ::testing::Test {
 protected:
  static constexpr size_t kShardCount = 1024;

  TickScheduleTest() { RunOneSecond(); }  // every shard gets its first tick

  // Returns how many ticks each shard got. `working` runs a task before each
  // turn of the timer.
  std::vector<int> RunOneSecond(const std::vector<ShardId>& working = {}) {
    std::vector<int> ticks(kShardCount);
    turns_ = 0;
    for (const absl::Duration end = now_ + absl::Seconds(1); now_ < end;) {
      now_ += schedule_.NextWait(now_);
      ++turns_;
      for (const ShardId id : working) ++tasks_[id];
      schedule_.BeginTurn(now_, demands_);
      for (ShardId id = 0; id < kShardCount; ++id) {
        if (!schedule_.ClaimTick(id, tasks_[id])) continue;
        ++ticks[id];
        if (id != blocked_) schedule_.NoteTick(id, needs_[id], ++tasks_[id]);
      }
    }
    return ticks;
  }

  TickSchedule schedule_{kShardCount};
  TickSchedule::Demands demands_;
  std::vector<TickNeed> needs_ = std::vector<TickNeed>(kShardCount);
  std::vector<uint64_t> tasks_ = std::vector<uint64_t>(kShardCount);
  absl::Duration now_ = absl::Seconds(100);
  int turns_ = 0;
  ShardId blocked_ = kShardCount;  // the shard whose ticks stay queued
};

TEST_F(TickScheduleTest, ARestingShardGetsOneTickASecond) {
  EXPECT_EQ(RunOneSecond(), std::vector<int>(kShardCount, 1));
  EXPECT_EQ(turns_, 20);
}

TEST_F(TickScheduleTest, WorkOnOneShardDoesNotWakeTheOthers) {
  std::vector<int> expected(kShardCount, 1);
  expected[7] = 20;
  EXPECT_EQ(RunOneSecond({7}), expected);
}

TEST_F(TickScheduleTest, ABusyShardGetsTicksWithoutTasks) {
  needs_[7].busy = true;
  RunOneSecond();
  EXPECT_EQ(RunOneSecond()[7], 20);
  needs_[7].busy = false;
  RunOneSecond();
  EXPECT_EQ(RunOneSecond()[7], 1);
}

TEST_F(TickScheduleTest, OnlyAHurriedShardGetsTheShortPeriod) {
  needs_[7].hurried = true;
  RunOneSecond({7, 8});
  const std::vector<int> ticks = RunOneSecond({7, 8});
  EXPECT_EQ(ticks[7], 100);
  EXPECT_EQ(ticks[8], 20);
  EXPECT_EQ(ticks[9], 1);
  RunOneSecond();
  EXPECT_EQ(RunOneSecond()[7], 1);
  EXPECT_EQ(turns_, 20);
}

TEST_F(TickScheduleTest, AShardGetsNoTickUntilThePreviousTickHasFinished) {
  needs_[7] = {.busy = true, .hurried = true};
  blocked_ = 7;
  const std::vector<int> ticks = RunOneSecond({7, 8});
  EXPECT_EQ(ticks[7], 1);
  EXPECT_EQ(ticks[8], 20);
  blocked_ = kShardCount;
  // The tick's task continues after NoteTick.
  schedule_.NoteTick(7, needs_[7], tasks_[7] + 1);
  EXPECT_EQ(RunOneSecond()[7], 0);
  ++tasks_[7];
  EXPECT_EQ(RunOneSecond()[7], 100);
}

TEST_F(TickScheduleTest, TheServerCanWakeAndHurryAllShards) {
  demands_ = {.hurries_all = true,
              .resting_period = TickSchedule::kActivePeriod};
  RunOneSecond({7});
  const std::vector<int> ticks = RunOneSecond({7});
  EXPECT_EQ(ticks[7], 100);
  EXPECT_EQ(ticks[8], 20);
}

}  // namespace
}  // namespace paramo
