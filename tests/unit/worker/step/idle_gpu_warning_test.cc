#include "worker/step/idle_gpu_warning.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>
#include <vector>

namespace paramo {
namespace {

using ::testing::AllOf;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;
using ::testing::Not;

class IdleGpuWarningTest : public ::testing::Test {
 protected:
  IdleGpuWarningTest() { job_.sync = Sync::kAsync; }

  // Adds windows of 50 steps of 100 ms, and returns the warnings.
  std::vector<std::string> AddWindows(int count, StepPhase phase, int wait_ms) {
    StepTimes step;
    step.compute = absl::Milliseconds(100 - wait_ms);
    step.Add(phase, absl::ZeroDuration(), absl::Milliseconds(wait_ms));
    std::vector<std::string> warnings;
    for (int i = 0; i < 50 * count; ++i) {
      if (const auto text = warning_.AddStep(step)) warnings.push_back(*text);
    }
    return warnings;
  }
  std::string WarningAbout(StepPhase phase) {
    return AddWindows(2, phase, 90).at(0);
  }

  JobFile job_;
  IdleGpuWarning warning_{job_};
};

TEST_F(IdleGpuWarningTest, WarnsOnceInTheSecondIdleWindow) {
  EXPECT_THAT(AddWindows(1, StepPhase::kPull, 80), IsEmpty());
  EXPECT_THAT(AddWindows(1, StepPhase::kPull, 80),
              ElementsAre(AllOf(HasSubstr("80%"), HasSubstr("the servers"),
                                HasSubstr("{staleness: 2}` in the next job"))));
  EXPECT_THAT(AddWindows(5, StepPhase::kPull, 80), IsEmpty());
}

TEST_F(IdleGpuWarningTest, IgnoresSingleStallsAndShortWaits) {
  for (int i = 0; i < 3; ++i) {
    EXPECT_THAT(AddWindows(1, StepPhase::kPull, 99), IsEmpty());
    EXPECT_THAT(AddWindows(2, StepPhase::kPull, 50), IsEmpty());
  }
}

TEST_F(IdleGpuWarningTest, NamesThePolicyThatTheKeyNeeds) {
  job_.sync = Sync::kBsp;
  EXPECT_THAT(WarningAbout(StepPhase::kPush),
              HasSubstr("2}` and `sync: async`"));
}

TEST_F(IdleGpuWarningTest, RaisesTheBoundOfSspWithTheStaleness) {
  job_.sync = *Sync::Parse("ssp:3");
  job_.prefetch_staleness = 3;
  EXPECT_THAT(WarningAbout(StepPhase::kPull),
              HasSubstr("{staleness: 6}` and `sync: ssp:6`"));
}

TEST_F(IdleGpuWarningTest, AdvisesServersAtTheHighestStaleness) {
  job_.prefetch_staleness = 8;
  EXPECT_THAT(WarningAbout(StepPhase::kPull),
              AllOf(HasSubstr("add servers"), Not(HasSubstr("prefetch"))));
}

TEST_F(IdleGpuWarningTest, AdvisesThreadsForTheInput) {
  EXPECT_THAT(WarningAbout(StepPhase::kInput), HasSubstr("--threads"));
}

TEST_F(IdleGpuWarningTest, AdvisesNoPolicyToAnAllReduce) {
  job_.strategy = Strategy::kAllReduce;
  job_.sync = Sync::kBsp;
  EXPECT_THAT(WarningAbout(StepPhase::kWait),
              AllOf(HasSubstr("global_batch"), Not(HasSubstr("sync"))));
}

}  // namespace
}  // namespace paramo
