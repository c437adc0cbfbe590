#include "common/clock/calendar.h"

#include <gtest/gtest.h>

namespace paramo {
namespace {

class CalendarTest : public testing::Test {
 protected:
  static constexpr absl::Time kDate = absl::FromUnixSeconds(1'000'000'000);

  FakeClock clock_;
  Calendar calendar_{clock_};
};

TEST_F(CalendarTest, AdvancesWithTheSteadyClock) {
  EXPECT_FALSE(calendar_.Now().agreed);
  calendar_.Set({kDate, /*agreed=*/true});
  clock_.Advance(absl::Hours(3));
  EXPECT_EQ(calendar_.Now().time, kDate + absl::Hours(3));
  EXPECT_TRUE(calendar_.Now().agreed);
}

TEST_F(CalendarTest, AGuessDoesNotReplaceAnAgreedDate) {
  calendar_.Set({kDate, /*agreed=*/true});
  calendar_.Set({kDate + absl::Hours(99), /*agreed=*/false});
  EXPECT_EQ(calendar_.Now().time, kDate);
  EXPECT_FALSE(calendar_.Now().agreed);
}

TEST_F(CalendarTest, ADelayedResponseDoesNotSetTheDateBack) {
  calendar_.Set({kDate, /*agreed=*/true});
  clock_.Advance(absl::Seconds(30));
  calendar_.Set({kDate, /*agreed=*/true}, /*delay=*/absl::Seconds(30));
  EXPECT_EQ(calendar_.Now().time, kDate + absl::Seconds(30));
}

}  // namespace
}  // namespace paramo
