// One caller and one serving process, in simulated time.
#include "common/serving/call_throttle.h"

#include <gtest/gtest.h>

#include <algorithm>

#include "common/serving/overload.h"

namespace paramo::serving {
namespace {

class CallThrottleTest : public testing::Test {
 protected:
  struct Counts {
    int accepted = 0;
    int refused = 0;
    int throttled = 0;
  };

  // Offers `rate` calls in one second to a process that accepts `capacity`, has
  // a queue of ten, and fails the others with `error`.
  Counts RunSecond(int rate, double capacity,
                   const absl::Status& error = OverloadedError("busy")) {
    Counts counts;
    for (int i = 0; i < rate; ++i) {
      now_ += absl::Seconds(1) / rate;
      room_ = std::min(10.0, room_ + capacity / rate);
      const CallThrottle::Verdict verdict = throttle_.Offer(now_);
      credit_ += verdict.share;
      if (credit_ < 1) {
        EXPECT_EQ(verdict.refusal, error);
        ++counts.throttled;
        continue;
      }
      --credit_;
      const bool accepts = room_ >= 1;
      if (accepts) --room_;
      ++(accepts ? counts.accepted : counts.refused);
      throttle_.Report(accepts ? absl::OkStatus() : error, now_);
    }
    return counts;
  }

  CallThrottle throttle_;
  absl::Duration now_;
  double room_ = 0;
  double credit_ = 0;  // stands in for the random choice
};

TEST_F(CallThrottleTest, KeepsMostOfTheExcessAndUsesAllCapacity) {
  for (const int rate : {4000, 40'000}) {
    for (int i = 0; i < 2; ++i) RunSecond(rate, 1000);
    const Counts counts = RunSecond(rate, 1000);
    EXPECT_GE(counts.accepted, 990);
    EXPECT_LE(counts.refused, 300);
  }
}

TEST_F(CallThrottleTest, EndsOneSecondAfterTheLastRefusal) {
  RunSecond(4000, 0);
  const Counts stalled = RunSecond(4000, 0);
  EXPECT_GT(stalled.refused, 0);
  EXPECT_LT(stalled.refused, 10);
  RunSecond(4000, 8000);
  EXPECT_EQ(RunSecond(4000, 8000).accepted, 4000);
}

TEST_F(CallThrottleTest, IgnoresOtherErrors) {
  for (const absl::Status& error :
       {absl::DeadlineExceededError("late"), absl::UnavailableError("down"),
        absl::ResourceExhaustedError("no memory")}) {
    EXPECT_EQ(RunSecond(4000, 0, error).throttled, 0);
  }
}

TEST_F(CallThrottleTest, IgnoresAnIsolatedRefusal) {
  EXPECT_EQ(RunSecond(1, 0).refused, 1);
  EXPECT_EQ(RunSecond(100, 1000).accepted, 100);
}

}  // namespace
}  // namespace paramo::serving
