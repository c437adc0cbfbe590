#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <future>
#include <latch>
#include <thread>
#include <vector>

#include "common/base/in_parallel.h"
#include "common/base/periodic_thread.h"

namespace paramo {
namespace {

using ::testing::Each;

// A test that waits for this long is ended by its timeout.
constexpr absl::Duration kForever = absl::Hours(1);

TEST(PeriodicThread, RepeatsTheStepAfterThePauseThatItReturns) {
  int steps = 0;
  std::promise<void> third;
  PeriodicThread thread;
  thread.Start("test", [&] {
    if (++steps < 3) return absl::Microseconds(1);
    third.set_value();
    return kForever;
  });
  third.get_future().wait();
  thread.Stop();
  EXPECT_EQ(steps, 3);
}

TEST(PeriodicThread, RunsTheStepOnceUnlessItPausesFirst) {
  for (const absl::Duration first_pause : {absl::ZeroDuration(), kForever}) {
    int steps = 0;
    const auto step = [&] {
      ++steps;
      return kForever;
    };
    PeriodicThread().Start("test", step, first_pause);
    EXPECT_EQ(steps, first_pause == kForever ? 0 : 1);
  }
}

TEST(PeriodicThread, StopWaitsForTheRunningStep) {
  bool ended = false;
  PeriodicThread thread;
  thread.Start("test", [&] {
    while (!thread.stopping()) std::this_thread::yield();
    ended = true;
    return absl::ZeroDuration();
  });
  thread.Stop();
  EXPECT_TRUE(ended);
}

TEST(InParallel, ReturnsTheStatusOfEachIndex) {
  std::vector<int> calls(100);
  const auto work = [&](size_t i) {
    ++calls[i];
    return i == 7 ? absl::AbortedError("seven") : absl::OkStatus();
  };
  std::vector<absl::Status> expected(calls.size());
  expected[7] = absl::AbortedError("seven");
  EXPECT_EQ(InParallel(calls.size(), work, /*threads_max=*/3), expected);
  EXPECT_TRUE(InParallel(0, work, /*threads_max=*/0).empty());
  EXPECT_THAT(calls, Each(1));
}

TEST(InParallel, RunsAllCallsAtOnceWithIndexZeroOnTheCaller) {
  std::vector<std::thread::id> threads(5);
  std::latch all_started(5);
  const auto work = [&](size_t i) {
    threads[i] = std::this_thread::get_id();
    all_started.arrive_and_wait();
    return absl::OkStatus();
  };
  InParallel(threads.size(), work, threads.size());
  EXPECT_EQ(threads[0], std::this_thread::get_id());
}

}  // namespace
}  // namespace paramo
