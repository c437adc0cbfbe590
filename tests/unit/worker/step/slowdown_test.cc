#include "worker/step/slowdown.h"

#include <gtest/gtest.h>

namespace paramo {
namespace {

TEST(SlowdownTest, MultipliesUnequalComputations) {
  Slowdown slowdown(5);
  for (const int ms : {10, 30, 1, 1, 30}) {
    EXPECT_EQ(slowdown.DelayAfter(absl::Milliseconds(ms)),
              absl::Milliseconds(4 * ms));
  }
}

TEST(SlowdownTest, DoesNotMultiplyASuspension) {
  Slowdown slowdown(501);
  EXPECT_EQ(slowdown.DelayAfter(absl::Microseconds(100)),
            absl::Milliseconds(50));
  EXPECT_EQ(slowdown.DelayAfter(absl::Seconds(4)), absl::Milliseconds(200));
}

}  // namespace
}  // namespace paramo
