#include "server/coordinator/time_flags.h"

#include <cstdint>
#include <string>
#include <vector>

#include "gtest/gtest.h"

namespace paramo {
namespace {

CoordinatorOptions ParseTimes(const std::vector<std::string>& args,
                              uint32_t servers = 3) {
  CoordinatorOptions options;
  options.servers_expected = servers;
  Config config("paramo-coordinator", "a test");
  DeclareTimeFlags(config, options);
  EXPECT_EQ(config.Parse(args, {}), absl::OkStatus());
  return options;
}

TEST(TimeFlags, TheFailureTimeoutGrowsWithTheCluster) {
  EXPECT_EQ(ParseTimes({}, 3).times.failure, absl::Seconds(2));
  EXPECT_EQ(ParseTimes({}, 250).times.failure, absl::Seconds(5));
  EXPECT_EQ(ParseTimes({}, 1000).times.failure, absl::Seconds(10));
}

TEST(TimeFlags, AStatedFailureTimeoutDeterminesTheOthers) {
  const auto options = ParseTimes({"--failure-timeout=300ms"}, 1000);
  EXPECT_EQ(options.times.failure, absl::Milliseconds(300));
  EXPECT_EQ(options.times.heartbeat, absl::Milliseconds(50));
  EXPECT_EQ(options.times.stall, absl::Seconds(1));
  EXPECT_EQ(options.worker_lease, absl::Seconds(3));
}

TEST(TimeFlags, AShortStallTimeoutLowersTheDefaultFailureTimeout) {
  EXPECT_EQ(ParseTimes({"--stall-timeout=1s"}).times.failure, absl::Seconds(1));
}

TEST(TimeFlags, TheWorkerLeaseFollowsTheFailureTimeout) {
  EXPECT_EQ(ParseTimes({}).worker_lease, absl::Seconds(6));
  EXPECT_EQ(ParseTimes({"--failure-timeout=1m"}).worker_lease,
            absl::Seconds(30));
  EXPECT_EQ(ParseTimes({"--worker-lease=1m"}).worker_lease, absl::Minutes(1));
}

TEST(TimeFlags, TheRestartGraceBoundsOnlyTheDefaultCrashGrace) {
  EXPECT_EQ(ParseTimes({}).restart_grace, absl::Minutes(5));
  EXPECT_EQ(ParseTimes({}).crash_grace, absl::Minutes(1));
  EXPECT_EQ(ParseTimes({"--restart-grace=0s"}).crash_grace,
            absl::ZeroDuration());
  EXPECT_EQ(ParseTimes({"--restart-grace=0s", "--crash-grace=2m"}).crash_grace,
            absl::Minutes(2));
}

}  // namespace
}  // namespace paramo
