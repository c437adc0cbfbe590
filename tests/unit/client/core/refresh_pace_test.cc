#include "client/core/control/refresh_pace.h"

#include <gtest/gtest.h>

#include <vector>

namespace paramo::client {
namespace {

// Asks in each millisecond of [begin, end), and returns the due times.
std::vector<int> ListRefreshes(RefreshPace& pace, int begin, int end,
                               absl::Duration slack = {}) {
  std::vector<int> times;
  for (int ms = begin; ms < end; ++ms) {
    if (pace.TakeDue(absl::Milliseconds(ms), slack)) times.push_back(ms);
  }
  return times;
}

TEST(RefreshPaceTest, DoublesUntilAStateArrives) {
  RefreshPace pace;
  EXPECT_EQ(ListRefreshes(pace, 0, 6000),
            (std::vector{0, 250, 750, 1750, 3750, 5750}));
  pace.NoteState(absl::Seconds(6));
  EXPECT_EQ(ListRefreshes(pace, 6000, 7000), (std::vector{6250, 6750}));
}

TEST(RefreshPaceTest, StartsAgainAfterAQuietTime) {
  RefreshPace pace;
  ListRefreshes(pace, 0, 6000);
  EXPECT_EQ(ListRefreshes(pace, 20000, 20500), (std::vector{20000, 20250}));
}

TEST(RefreshPaceTest, FollowsTheFailureTimeout) {
  RefreshPace pace;
  EXPECT_EQ(ListRefreshes(pace, 0, 15000, absl::Seconds(20)),
            (std::vector{0, 250, 750, 1750, 3750, 7750, 14750}));
}

}  // namespace
}  // namespace paramo::client
