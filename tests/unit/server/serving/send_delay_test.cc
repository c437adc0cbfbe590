#include "server/rpc/send_delay.h"

#include <gtest/gtest.h>

namespace paramo::rpc {
namespace {

TEST(SendDelayTest, FollowsTheOldestUnsentByte) {
  SendDelay delay;
  delay.Queue(100, absl::Seconds(1));
  delay.Queue(100, absl::Seconds(2));
  delay.Queue(200, absl::Seconds(3));
  EXPECT_EQ(delay.Measure(99, absl::Seconds(5)), absl::Seconds(4));
  EXPECT_EQ(delay.Measure(100, absl::Seconds(5)), absl::Seconds(2));
  delay.Queue(150, absl::Seconds(6));  // A reply was cancelled.
  EXPECT_EQ(delay.Measure(149, absl::Seconds(6)), absl::Seconds(3));
  EXPECT_EQ(delay.Measure(150, absl::Seconds(6)), absl::ZeroDuration());
}

}  // namespace
}  // namespace paramo::rpc
