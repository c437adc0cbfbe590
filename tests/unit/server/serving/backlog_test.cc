#include "server/serving/admission/backlog.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <random>
#include <vector>

#include "common/serving/overload.h"

namespace paramo::serving {
namespace {

// An answer takes 100 us by default, which gives 10,000 lookups a second.
class BacklogTest : public testing::Test {
 protected:
  using Origin = WorkQueue::Origin;

  bool Offer(absl::Duration timeout, Origin origin = Origin::kClient,
             size_t bytes = 800,
             absl::Duration work = absl::Microseconds(100)) {
    if (!backlog_.CheckRoom(timeout, origin).ok()) return false;
    const absl::Duration arrived_at = clock_.Now();
    backlog_.Push(timeout, origin, bytes,
                  [=, this](const absl::Status& refusal) {
                    if (IsOverloaded(refusal)) {
                      ++dropped_;
                      return;
                    }
                    clock_.Advance(work);
                    latencies_.push_back(clock_.Now() - arrived_at);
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
    while (backlog_.RunSlice()) continue;
  }

  FakeClock clock_;
  Backlog backlog_{clock_};
  std::vector<absl::Duration> latencies_;
  std::vector<Origin> origins_;
  size_t dropped_ = 0;
};

TEST_F(BacklogTest, AnswersBurstsThatFitTheirDeadline) {
  for (int burst = 0; burst < 3; ++burst) {
    for (int i = 0; i < 7000; ++i) {
      ASSERT_TRUE(Offer(absl::Seconds(1)));
      if (i % 100 == 0) backlog_.RunSlice();
    }
    Drain();
  }
  EXPECT_EQ(latencies_.size(), 21000U);
  EXPECT_TRUE(backlog_.CheckLoad().ok());
}

// Invariants 1 and 2. A burst needs at most 200 x 400 us, and has 200 ms.
TEST_F(BacklogTest, RefusesNothingWellBelowItsCapacity) {
  for (unsigned seed = 0; seed < 300; ++seed) {
    SCOPED_TRACE(seed);
    std::mt19937 random(seed);
    const size_t count = 1 + random() % 200;
    const size_t stall_at = random() % 400;
    for (size_t i = 0; i < count; ++i) {
      const size_t keys = 1 << random() % 11;
      ASSERT_TRUE(Offer(absl::Milliseconds(200 << random() % 6),
                        random() % 8 == 0 ? Origin::kPeer : Origin::kClient,
                        8 * keys,
                        absl::Nanoseconds(8000 + random() % 380 * keys)));
      if (i == stall_at) clock_.Advance(absl::Milliseconds(random() % 2000));
      if (random() % 20 == 0) backlog_.RunSlice();
    }
    Drain();
    ASSERT_EQ(dropped_, 0U);
  }
  EXPECT_TRUE(backlog_.CheckLoad().ok());
}

TEST_F(BacklogTest, AnswersInTimeUnderOverloadAndRecoversAtOnce) {
  Overload(absl::Seconds(3), absl::Seconds(1));
  EXPECT_EQ(dropped_, 0U);
  EXPECT_NEAR(latencies_.size(), 30'000, 10);
  EXPECT_LT(std::ranges::max(latencies_), absl::Milliseconds(760));
  EXPECT_TRUE(IsOverloaded(backlog_.CheckLoad()));
  Drain();
  for (int i = 0; i < 7000; ++i) ASSERT_TRUE(Offer(absl::Seconds(1)));
  Drain();
  clock_.Advance(kRefusalMemory);
  EXPECT_TRUE(backlog_.CheckLoad().ok());
}

TEST_F(BacklogTest, ARefusalDoesNotAffectALookupWithMoreTime) {
  Overload(absl::Milliseconds(100), absl::Seconds(1));  // leaves 300 ms of work
  EXPECT_FALSE(Offer(absl::Milliseconds(380)));
  EXPECT_TRUE(Offer(absl::Milliseconds(420)));
}

TEST_F(BacklogTest, LargeLookupsDoNotInflateTheWaitForSmallOnes) {
  for (int i = 0; i < 100; ++i) {
    Offer(absl::Seconds(1), Origin::kClient, 8000, absl::Milliseconds(2));
  }
  for (int i = 0; i < 3000; ++i) Offer(absl::Seconds(1), Origin::kClient, 8);
  while (latencies_.size() < 100) backlog_.RunSlice();
  EXPECT_TRUE(Offer(absl::Milliseconds(500)));  // 300 ms of work wait
}

TEST_F(BacklogTest, CountsThePausesOfAProcessorLimit) {
  for (int period = 0; period < 30; ++period) {
    clock_.Advance(absl::Milliseconds(50));
    Overload(absl::Milliseconds(50), absl::Seconds(1));
  }
  latencies_.clear();
  Drain();
  // The work of 0.75 s, at 5,000 lookups a second.
  EXPECT_NEAR(latencies_.size(), 3750, 150);
}

TEST_F(BacklogTest, AnswersPeersBeforeClients) {
  Overload(absl::Seconds(1), absl::Seconds(1));
  while (Offer(absl::Seconds(1))) continue;
  ASSERT_TRUE(Offer(absl::Seconds(1), Origin::kPeer));
  origins_.clear();
  backlog_.RunSlice();
  EXPECT_EQ(origins_.front(), Origin::kPeer);
}

TEST_F(BacklogTest, RefusesTheEndOfABurstThatDoesNotFit) {
  for (int i = 0; i < 10'000; ++i) Offer(absl::Seconds(1));
  for (int i = 0; i < 100; ++i) Offer(absl::InfiniteDuration());
  Drain();
  EXPECT_NEAR(dropped_, 1250, 3);  // an eighth
  EXPECT_TRUE(IsOverloaded(backlog_.CheckLoad()));
}

TEST_F(BacklogTest, ATinyDeadlineIsNoOverload) {
  for (int i = 0; i < 10; ++i) EXPECT_TRUE(Offer(absl::Microseconds(1)));
  Drain();
  EXPECT_TRUE(backlog_.CheckLoad().ok());
}

TEST_F(BacklogTest, LimitsTheMemoryOfRequestsWithoutADeadline) {
  size_t count = 0;
  while (Offer(absl::InfiniteDuration(), Origin::kClient, 63 << 10)) ++count;
  EXPECT_EQ(count, 512U);  // 32 MiB, with 1 KiB for each call
}

}  // namespace
}  // namespace paramo::serving
