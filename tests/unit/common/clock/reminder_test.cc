#include "common/clock/reminder.h"

#include <vector>

#include "gtest/gtest.h"

namespace paramo {
namespace {

TEST(ReminderTest, IsDueAfterFiveSecondsAndThenAtMostAMinuteApart) {
  FakeClock clock;
  clock.Advance(absl::Hours(5));
  Reminder reminder(clock);
  std::vector<int> due;
  for (int second = 0; second < 200; ++second) {
    if (reminder.TakeDue()) due.push_back(second);
    clock.Advance(absl::Seconds(1));
  }
  EXPECT_EQ(due, std::vector({5, 15, 35, 75, 135, 195}));
  EXPECT_EQ(reminder.waited(), absl::Seconds(200));
}

}  // namespace
}  // namespace paramo
