// Callers and a serving process that never refuses, in simulated time.
#include "common/serving/flight_limit.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <map>
#include <vector>

namespace paramo::serving {
namespace {

// The process works in order, also on calls whose callers have given up.
class FlightLimitTest : public testing::Test {
 protected:
  using Outcome = FlightLimit::Outcome;

  struct Counts {
    int answered = 0;
    int timed_out = 0;
    int shed = 0;
  };

  struct Pending {
    size_t caller;
    FlightLimit::Flight flight;
    Outcome outcome;
  };

  // The callers take turns to offer `rate` calls per second in total.
  Counts Offer(int rate, int seconds) {
    Counts counts;
    for (int i = 0; i < rate * seconds; ++i) {
      now_ += absl::Seconds(1) / rate;
      while (!pending_.empty() && pending_.begin()->first <= now_) {
        const auto& [at, call] = *pending_.begin();
        callers_[call.caller].End(call.flight, call.outcome, at);
        counts.answered += call.outcome == Outcome::kAnswered ? 1 : 0;
        counts.timed_out += call.outcome == Outcome::kTimedOut ? 1 : 0;
        pending_.erase(pending_.begin());
      }
      if (!Send(i % callers_.size())) ++counts.shed;
    }
    return counts;
  }

  bool Send(size_t caller) {
    if (!callers_[caller].Admit(timeout_, now_)) return false;
    busy_until_ = std::max(busy_until_, now_) + absl::Seconds(1) / capacity_;
    const absl::Duration reply_at = busy_until_ + round_trip_;
    const absl::Duration deadline = now_ + timeout_;
    pending_.emplace(
        std::min(reply_at, deadline),
        Pending{caller, callers_[caller].Begin(timeout_, now_),
                reply_at < deadline ? Outcome::kAnswered : Outcome::kTimedOut});
    return true;
  }

  std::vector<FlightLimit> callers_{1};
  std::multimap<absl::Duration, Pending> pending_;  // by the time of the end
  int capacity_ = 1000;
  absl::Duration timeout_ = absl::Seconds(1);
  absl::Duration round_trip_ = absl::Milliseconds(1);
  absl::Duration now_;
  absl::Duration busy_until_;
};

TEST_F(FlightLimitTest, KeepsTheRateAtFourTimesTheCapacity) {
  for (const size_t callers : {1, 4, 16}) {
    SCOPED_TRACE(callers);
    callers_.resize(callers);
    const Counts counts = Offer(4000, 10);
    EXPECT_GE(counts.answered, 9000);
    if (callers == 1) {
      EXPECT_EQ(counts.timed_out, 0);
    }
    const Counts steady = Offer(4000, 5);
    EXPECT_GE(steady.answered, 4950);
    EXPECT_EQ(steady.timed_out, 0);
    EXPECT_LT(busy_until_ - now_, timeout_ / 4);  // so no call is hedged
    Offer(500, 2);
    EXPECT_EQ(Offer(900, 2).shed, 0);
  }
}

TEST_F(FlightLimitTest, MakesRoomForCallersThatJoinLater) {
  for (size_t callers = 1; callers <= 4; ++callers) {
    callers_.resize(callers);
    Offer(4000, 3);
    const Counts counts = Offer(4000, 3);
    EXPECT_GE(counts.answered, 2900);
    EXPECT_EQ(counts.timed_out, 0);
  }
}

TEST_F(FlightLimitTest, FollowsTheCapacity) {
  Offer(4000, 2);
  capacity_ = 200;
  Offer(4000, 3);
  EXPECT_GE(Offer(4000, 2).answered, 390);
  capacity_ = 8000;
  Offer(4000, 1);
  EXPECT_EQ(Offer(4000, 1).shed, 0);
}

TEST_F(FlightLimitTest, EndsOneSecondAfterTheOverload) {
  Offer(4000, 2);
  Offer(10, 1);
  now_ += absl::Milliseconds(1);
  for (int i = 0; i < 500; ++i) ASSERT_TRUE(Send(0));
}

// gRPC may read all waiting requests before it sends any reply.
TEST_F(FlightLimitTest, NeedsNoReplyToSeeAQueue) {
  Offer(500, 1);
  busy_until_ = now_ + absl::Seconds(1);
  EXPECT_GE(Offer(4000, 1).shed, 3400);
}

TEST_F(FlightLimitTest, LimitsTheBurstAfterOneThatTimedOut) {
  Offer(500, 1);
  for (int i = 0; i < 3000; ++i) ASSERT_TRUE(Send(0));
  EXPECT_GT(Offer(1, 1).timed_out, 1000);
  int sent = 0;
  while (sent < 3000 && Send(0)) ++sent;
  EXPECT_LT(sent, 500);
}

TEST_F(FlightLimitTest, IgnoresAPause) {
  Offer(100, 1);
  busy_until_ = now_ + absl::Milliseconds(300);
  EXPECT_EQ(Offer(100, 3).shed, 0);
}

TEST_F(FlightLimitTest, IgnoresLatencyWithoutAQueue) {
  round_trip_ = absl::Milliseconds(700);
  Offer(1, 2);
  EXPECT_EQ(Offer(500, 5).shed, 0);
}

TEST_F(FlightLimitTest, IgnoresAnImpossibleDeadline) {
  timeout_ = round_trip_;
  EXPECT_EQ(Offer(40'000, 1).shed, 0);
}

TEST_F(FlightLimitTest, AHungProcessCausesTimeouts) {
  Offer(5, 1);
  busy_until_ = absl::InfiniteDuration();
  EXPECT_EQ(Offer(5, 2).shed, 0);
  Offer(500, 4);
  EXPECT_EQ(Offer(500, 2).shed, 0);
}

}  // namespace
}  // namespace paramo::serving
