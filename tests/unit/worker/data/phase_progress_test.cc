#include "worker/data/phase_progress.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>

#include "worker/data/stop_request.h"

namespace paramo {
namespace {

using testing::EndsWith;

class PhaseProgressTest : public testing::Test {
 protected:
  ~PhaseProgressTest() override { StopFlag() = false; }

  // Does `rate` of 10,000 keys in each second, and returns what is logged.
  std::string Work(int seconds, int rate) {
    testing::internal::CaptureStderr();
    for (int second = 0; second < seconds; ++second) {
      clock_.Advance(absl::Seconds(1));
      done_ += rate;
      EXPECT_EQ(progress_.Advance(done_, done_ / 10'000.0), absl::OkStatus());
    }
    return testing::internal::GetCapturedStderr();
  }

  std::string Finish() {
    testing::internal::CaptureStderr();
    progress_.Finish();
    return testing::internal::GetCapturedStderr();
  }

  FakeClock clock_;
  PhaseProgress progress_{"counting", "keys", &clock_};
  uint64_t done_ = 0;
};

TEST_F(PhaseProgressTest, TheRemainingTimeFollowsTheRecentRate) {
  EXPECT_EQ(Work(/*seconds=*/10, /*rate=*/655), "");
  // 3,050 keys remain. The mean rate of 232 would give 14 s.
  EXPECT_THAT(Work(/*seconds=*/20, /*rate=*/20),
              EndsWith("counting, 69%: 6950 keys, 20 keys/s, 3 min left\n"));
}

TEST_F(PhaseProgressTest, AStalledPhaseHasNoForecast) {
  Work(/*seconds=*/10, /*rate=*/500);
  EXPECT_THAT(Work(/*seconds=*/20, /*rate=*/0),
              EndsWith("counting, 50%: 5000 keys\n"));
}

TEST_F(PhaseProgressTest, OnlyALongPhaseLogsItsTime) {
  Work(/*seconds=*/4, /*rate=*/100);
  EXPECT_EQ(Finish(), "");
  Work(/*seconds=*/2, /*rate=*/100);
  EXPECT_THAT(Finish(), EndsWith("counting: 600 keys in 6.0 s\n"));
}

TEST_F(PhaseProgressTest, IsCancelledByARequestToStop) {
  StopFlag() = true;
  EXPECT_TRUE(absl::IsCancelled(progress_.Advance(1)));
}

}  // namespace
}  // namespace paramo
