#include "worker/step/training_progress.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>

namespace paramo {
namespace {

// Returns the log of 30 s in which a job trains half of its one epoch.
std::string LogHalfAnEpoch(size_t workers) {
  FakeClock clock;
  TrainingProgress progress(/*epochs=*/1, workers, clock);
  testing::internal::CaptureStderr();
  progress.AddStep(/*epochs_done=*/0, /*examples=*/1500, /*loss=*/0.5);
  clock.Advance(absl::Seconds(30));
  progress.AddStep(/*epochs_done=*/0.5, /*examples=*/1500, /*loss=*/0.5);
  return testing::internal::GetCapturedStderr();
}

TEST(TrainingProgress, SaysWhoseRateItShows) {
  EXPECT_THAT(LogHalfAnEpoch(/*workers=*/1),
              testing::HasSubstr("50% in all: loss 0.5000, 100 examples/s, "));
  EXPECT_THAT(LogHalfAnEpoch(/*workers=*/4),
              testing::HasSubstr("100 examples/s in this worker, 3"));
}

}  // namespace
}  // namespace paramo
