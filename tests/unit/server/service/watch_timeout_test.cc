#include "server/service/control/watch_timeout.h"

#include <gtest/gtest.h>

#include <vector>

namespace paramo {
namespace {

// Sends a heartbeat in each millisecond of four seconds, and returns the times
// at which the watch ends. A state arrives every `state_ms`.
std::vector<int> WatchEnds(bool awaits_state, int state_ms, int slack_ms) {
  WatchTimeout timeout;
  std::vector<int> ends;
  for (int ms = 0; ms < 4000; ++ms) {
    if (timeout.Observe(absl::Milliseconds(ms), ms / state_ms, awaits_state,
                        absl::Milliseconds(slack_ms))) {
      ends.push_back(ms);
    }
  }
  return ends;
}

TEST(WatchTimeout, DoublesUntilAStateArrives) {
  EXPECT_EQ(WatchEnds(true, 9000, 0), (std::vector{500, 1500, 3500}));
  EXPECT_EQ(WatchEnds(true, 2000, 0), (std::vector{500, 1500, 2500, 3500}));
}

TEST(WatchTimeout, FollowsTheFailureTimeout) {
  EXPECT_EQ(WatchEnds(true, 9000, 1700), std::vector{2200});
}

TEST(WatchTimeout, KeepsAWatchThatIsBusyOrMakesProgress) {
  EXPECT_TRUE(WatchEnds(false, 9000, 0).empty());
  EXPECT_TRUE(WatchEnds(true, 400, 0).empty());
}

}  // namespace
}  // namespace paramo
