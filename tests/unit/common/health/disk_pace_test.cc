#include "common/health/disk_pace.h"

#include <gtest/gtest.h>

#include <vector>

namespace paramo::health {
namespace {

TEST(DiskPace, NamesTheServersThatWaitMostOfTheTime) {
  std::vector<Process> servers(3);
  servers[0].address = "a:1";
  servers[0].metrics = {{"paramo_disk_wait_share", 0.49}};
  EXPECT_EQ(DescribeDiskPace(servers), "");
  servers[1].address = "b:1";
  servers[1].metrics = {{"paramo_disk_wait_share", 0.8}};
  EXPECT_TRUE(DescribeDiskPace(servers).starts_with(
      "the disk sets the pace on b:1 (80% of the time): "));
}

}  // namespace
}  // namespace paramo::health
