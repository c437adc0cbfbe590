#include "common/clock/deadline.h"

#include <thread>

#include "gtest/gtest.h"

namespace paramo {
namespace {

TEST(DeadlineTest, PassesWhenItsClockReachesIt) {
  FakeClock clock;
  clock.Advance(absl::Hours(5));
  const Deadline deadline(clock, absl::Seconds(3));
  clock.Advance(absl::Seconds(2));
  EXPECT_FALSE(deadline.passed());
  EXPECT_EQ(deadline.left(), absl::Seconds(1));
  clock.Advance(absl::Seconds(1));
  EXPECT_TRUE(deadline.passed());
  clock.Advance(absl::Seconds(1));
  EXPECT_EQ(deadline.left(), absl::ZeroDuration());
}

TEST(DeadlineTest, InfiniteTimeoutNeverPasses) {
  FakeClock clock;
  const Deadline deadline(clock, absl::InfiniteDuration());
  clock.Advance(absl::Hours(1'000'000));
  EXPECT_FALSE(deadline.passed());
  EXPECT_EQ(deadline.left(), absl::InfiniteDuration());
}

TEST(DeadlineTest, WithinChoosesTheEarlierDeadline) {
  FakeClock clock;
  const Deadline deadline(clock, absl::Seconds(10));
  clock.Advance(absl::Seconds(4));
  EXPECT_EQ(deadline.Within(absl::Seconds(5)).left(), absl::Seconds(5));
  EXPECT_EQ(deadline.Within(absl::Seconds(7)).left(), absl::Seconds(6));
}

TEST(DeadlineTest, RefusesAPauseThatLeavesNoTimeForARetry) {
  const FakeClock clock{};
  const Deadline deadline(clock, absl::Hours(1));
  EXPECT_TRUE(deadline.SleepBeforeRetry(absl::Nanoseconds(1)));
  EXPECT_FALSE(deadline.SleepBeforeRetry(absl::Hours(1)));
}

TEST(DeadlineTest, WaitReturnsFalseOnlyAfterTheClockHasReachedIt) {
  FakeClock clock;
  const Deadline deadline(clock, absl::Microseconds(1));
  Mutex mu;
  CondVar wake;
  const MutexLock lock(mu);
  EXPECT_TRUE(deadline.Wait(wake, mu));
  EXPECT_TRUE(deadline.Wait(wake, mu));
  clock.Advance(absl::Microseconds(1));
  EXPECT_FALSE(deadline.Wait(wake, mu));
}

TEST(DeadlineTest, NotificationEndsAnInfiniteWait) {
  const FakeClock clock{};
  const Deadline deadline(clock, absl::InfiniteDuration());
  Mutex mu;
  CondVar wake;
  bool notified = false;
  std::thread notifier;
  {
    const MutexLock lock(mu);
    notifier = std::thread([&] {
      const MutexLock inner(mu);
      notified = true;
      wake.NotifyAll();
    });
    while (!notified) EXPECT_TRUE(deadline.Wait(wake, mu));
  }
  notifier.join();
}

TEST(CondVarTest, WaitForDoesNotTimeOutEarly) {
  const SteadyClock clock;
  Mutex mu;
  CondVar wake;
  const MutexLock lock(mu);
  EXPECT_FALSE(wake.WaitFor(mu, -absl::InfiniteDuration()));
  const Deadline deadline(clock, absl::Milliseconds(2));
  while (wake.WaitFor(mu, absl::Milliseconds(2))) continue;
  EXPECT_TRUE(deadline.passed());
}

}  // namespace
}  // namespace paramo
