#include "server/rpc/send_delay.h"

#include <gtest/gtest.h>

namespace paramo::rpc {
namespace {

TEST(SendDelayTest, DividesTheWaitingBytesByTheRate) {
  SendDelay delay;
  delay.Queue(300, absl::Seconds(1));
  EXPECT_EQ(delay.Estimate(100, absl::Seconds(2)), absl::Seconds(2));
  delay.Queue(200, absl::Seconds(2));  // A reply was cancelled.
  EXPECT_EQ(delay.Estimate(100, absl::Seconds(2)), absl::Seconds(1));
  EXPECT_EQ(delay.Estimate(200, absl::Seconds(3)), absl::ZeroDuration());
}

TEST(SendDelayTest, StaysNearTheAgeOfTheOldestByte) {
  SendDelay delay;
  delay.Queue(1000, absl::Seconds(1));
  EXPECT_EQ(delay.Estimate(0, absl::Seconds(2)), absl::Seconds(4));
  EXPECT_EQ(delay.Estimate(1, absl::Seconds(2)), absl::Seconds(4));
  EXPECT_EQ(delay.Estimate(999, absl::Seconds(3)), absl::Seconds(2));
}

TEST(SendDelayTest, ForgetsTheTimeWithoutOutput) {
  SendDelay delay;
  delay.Queue(100, absl::Seconds(1));
  EXPECT_EQ(delay.Estimate(100, absl::Seconds(2)), absl::ZeroDuration());
  delay.Queue(100, absl::Seconds(3));
  delay.Queue(400, absl::Seconds(60));
  EXPECT_EQ(delay.Estimate(200, absl::Seconds(61)), absl::Seconds(2));
}

}  // namespace
}  // namespace paramo::rpc
