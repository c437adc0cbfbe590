#include "common/transport/grpc_time.h"

#include <grpc/support/time.h>

#include "common/clock/deadline.h"
#include "gtest/gtest.h"

namespace paramo {
namespace {

TEST(GrpcTimeTest, DeadlineIsMonotonicAndKeepsItsTimeout) {
  const SteadyClock clock;
  const Deadline earlier(clock, absl::Hours(1));
  const gpr_timespec deadline = GrpcDeadline(absl::Hours(1));
  EXPECT_EQ(deadline.clock_type, GPR_CLOCK_MONOTONIC);
  const absl::Duration left = TimeUntil(deadline);
  EXPECT_LE(left, absl::Hours(1));
  EXPECT_GE(left, earlier.left());
}

TEST(GrpcTimeTest, InfiniteTimeoutsStayInfiniteOrHavePassed) {
  EXPECT_EQ(TimeUntil(GrpcDeadline(absl::InfiniteDuration())),
            absl::InfiniteDuration());
  EXPECT_LE(TimeUntil(GrpcDeadline(-absl::InfiniteDuration())),
            absl::ZeroDuration());
  // The raw deadline of a call that has none.
  EXPECT_EQ(TimeUntil(gpr_inf_future(GPR_CLOCK_REALTIME)),
            absl::InfiniteDuration());
}

}  // namespace
}  // namespace paramo
