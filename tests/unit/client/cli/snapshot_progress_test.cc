#include <gtest/gtest.h>

#include <cstdint>
#include <string>

#include "absl/time/time.h"
#include "client/cli/snapshot/progress.h"

namespace paramo::cli {
namespace {

// Returns what `line` writes to a log about `done` of 1,000 units.
std::string LogOf(SnapshotProgressLine& line, const std::string& phase,
                  uint64_t done, int seconds) {
  SnapshotProgress progress;
  progress.phase = phase;
  progress.done = done;
  progress.total = 1000;
  testing::internal::CaptureStderr();
  line.Observe(progress, absl::Seconds(seconds));
  return testing::internal::GetCapturedStderr();
}

TEST(SnapshotProgressLine, LogsTheRateAndTheRemainingTimeEveryHalfMinute) {
  SnapshotProgressLine line(absl::ZeroDuration());

  EXPECT_EQ(LogOf(line, "writing", 0, 0), "");
  EXPECT_EQ(LogOf(line, "writing", 20, 2),
            "writing 2%, 10 rows/s, 98 s left\n");
  EXPECT_EQ(LogOf(line, "writing", 310, 31), "");
  EXPECT_EQ(LogOf(line, "writing", 320, 32),
            "writing 32%, 10 rows/s, 68 s left\n");
}

TEST(SnapshotProgressLine, LogsANewPhaseAtOnceWithoutTheEarlierRate) {
  SnapshotProgressLine line(absl::ZeroDuration());
  LogOf(line, "writing", 0, 0);
  LogOf(line, "writing", 20, 2);

  EXPECT_EQ(LogOf(line, "committing", 500, 3), "committing 50%\n");
}

}  // namespace
}  // namespace paramo::cli
