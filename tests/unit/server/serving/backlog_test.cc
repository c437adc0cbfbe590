#include "server/serving/admission/backlog.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <vector>

#include "common/serving/overload.h"

namespace paramo::serving {
namespace {

// An answer takes 100 us, so the capacity is 10,000 lookups a second.
class BacklogTest : public testing::Test {
 protected:
  using Origin = WorkQueue::Origin;

  bool Offer(absl::Duration timeout, Origin origin = Origin::kClient,
             size_t bytes = 800) {
    const rpc::Preview call = {clock_.Now(), timeout, reply_delay_};
    if (!backlog_.CheckRoom(call, origin).ok()) return false;
    backlog_.Push(timeout, origin, bytes,
                  [=, this](const absl::Status& refusal) {
                    if (IsOverloaded(refusal)) {
                      ++dropped_;
                      return;
                    }
                    clock_.Advance(absl::Microseconds(100));
                    latencies_.push_back(clock_.Now() - call.now);
                    origins_.push_back(origin);
                  });
    return true;
  }

  // Offers 40,000 lookups a second.
  void Overload(absl::Duration time, absl::Duration timeout) {
    const absl::Duration end = clock_.Now() + time;
    for (absl::Duration due = clock_.Now(); due < end; backlog_.RunSlice()) {
      for (; due <= clock_.Now(); due += absl::Microseconds(25)) Offer(timeout);
    }
  }

  void Drain() {
    while (rpc::HasMoreWork(backlog_.RunSlice().next)) continue;
  }

  FakeClock clock_;
  Backlog backlog_{/*loops=*/1, clock_};
  absl::Duration reply_delay_;
  std::vector<absl::Duration> latencies_;
  std::vector<Origin> origins_;
  size_t dropped_ = 0;
};

TEST_F(BacklogTest, CountsBufferedCallsAsWaiting) {
  Overload(absl::Seconds(1), absl::Seconds(1));
  Drain();
  backlog_.buffered() = 1000;
  EXPECT_FALSE(Offer(absl::Seconds(1)));
  EXPECT_TRUE(Offer(absl::Seconds(1), Origin::kPeer));
  backlog_.buffered() = 0;
  EXPECT_TRUE(Offer(absl::Seconds(1)));
}

TEST_F(BacklogTest, WantsBufferedCallsEvenIfItIsLong) {
  EXPECT_EQ(backlog_.RunSlice().calls_wanted, 32U);
  for (int i = 0; i < 100; ++i) ASSERT_TRUE(Offer(absl::Seconds(1)));
  EXPECT_EQ(backlog_.RunSlice().calls_wanted, 3U);  // as many as have run
}

TEST_F(BacklogTest, AnswersBurstsThatFitTheirDeadline) {
  for (int burst = 0; burst < 3; ++burst) {
    for (int i = 0; i < 4000; ++i) ASSERT_TRUE(Offer(absl::Seconds(1)));
    Drain();
    clock_.Advance(absl::Seconds(1));
  }
  EXPECT_EQ(latencies_.size(), 12000U);
  EXPECT_TRUE(backlog_.CheckLoad().ok());
}

TEST_F(BacklogTest, KeepsLatencyLowUnderOverloadAndRecovers) {
  Overload(absl::Seconds(2), absl::Seconds(1));
  EXPECT_EQ(dropped_, 0U);
  EXPECT_LT(std::ranges::max(latencies_), absl::Milliseconds(510));
  EXPECT_LT(latencies_.back(), absl::Milliseconds(35));
  EXPECT_TRUE(IsOverloaded(backlog_.CheckLoad()));
  Drain();
  clock_.Advance(kRefusalMemory);
  EXPECT_TRUE(backlog_.CheckLoad().ok());
  for (int i = 0; i < 4000; ++i) ASSERT_TRUE(Offer(absl::Seconds(1)));
}

TEST_F(BacklogTest, CountsThePausesOfAProcessorLimit) {
  for (int period = 0; period < 30; ++period) {
    clock_.Advance(absl::Milliseconds(50));
    Overload(absl::Milliseconds(50), absl::Seconds(1));
  }
  latencies_.clear();
  Drain();
  // A 32nd of a second's work, at 5,000 lookups a second.
  EXPECT_NEAR(latencies_.size(), 156, 25);
}

TEST_F(BacklogTest, AcceptsTheWorkOfAPauseOnce) {
  const auto fill = [&] {
    int count = 0;
    while (Offer(absl::Seconds(1))) ++count;
    return count;
  };
  Overload(absl::Seconds(2), absl::Seconds(1));
  clock_.Advance(absl::Milliseconds(1));
  Drain();  // takes 31 ms
  clock_.Advance(absl::Milliseconds(68));
  EXPECT_NEAR(fill(), 1000, 20);
  Overload(absl::Milliseconds(200), absl::Seconds(1));
  EXPECT_LT(latencies_.back(), absl::Milliseconds(35));
  Drain();
  clock_.Advance(absl::Milliseconds(400));
  EXPECT_NEAR(fill(), 2500, 50);  // a quarter of the deadline
}

TEST_F(BacklogTest, RefusesABurstThatAProcessorLimitWouldMakeLate) {
  for (int period = 0; period < 20; ++period) {
    for (int i = 0; i < 1000; ++i) Offer(absl::InfiniteDuration());
    clock_.Advance(absl::Milliseconds(300));
    Drain();
  }
  int count = 0;
  while (Offer(absl::Seconds(1))) ++count;
  // Half a second's work is 1,250 lookups, and 5,000 without the pauses.
  EXPECT_GE(count, 1250);
  EXPECT_LT(count, 2500);
}

TEST_F(BacklogTest, StaysBelowTheCallLimitOfOneConnection) {
  Overload(absl::Seconds(6), absl::Seconds(8));
  latencies_.clear();
  Drain();
  EXPECT_LE(latencies_.size(), rpc::kCallsPerConnectionMax / 2);
}

TEST_F(BacklogTest, AnswersPeersBeforeClients) {
  Overload(absl::Seconds(1), absl::Seconds(1));
  while (Offer(absl::Seconds(1))) continue;
  ASSERT_TRUE(Offer(absl::Seconds(1), Origin::kPeer));
  origins_.clear();
  backlog_.RunSlice();
  EXPECT_EQ(origins_.front(), Origin::kPeer);
}

TEST_F(BacklogTest, DropsRequestsThatAStallHasMadeLate) {
  for (int i = 0; i < 100; ++i) Offer(absl::Seconds(1));
  for (int i = 0; i < 100; ++i) Offer(absl::InfiniteDuration());
  clock_.Advance(absl::Milliseconds(900));
  Drain();
  EXPECT_EQ(dropped_, 100U);
  EXPECT_EQ(latencies_.size(), 100U);
}

TEST_F(BacklogTest, LimitsTheMemoryOfRequestsWithoutADeadline) {
  size_t count = 0;
  while (Offer(absl::InfiniteDuration(), Origin::kClient, 63 << 10)) ++count;
  EXPECT_EQ(count, 512U);  // 32 MiB, with 1 KiB for each call
}

TEST_F(BacklogTest, RefusesWhileRepliesWaitForTheNetwork) {
  reply_delay_ = absl::Milliseconds(200);
  EXPECT_FALSE(Offer(absl::Seconds(1)));
  EXPECT_TRUE(Offer(absl::Seconds(10)));
}

}  // namespace
}  // namespace paramo::serving
