#include "common/base/resources.h"

#include <gtest/gtest.h>

#include <map>

namespace paramo {
namespace {

CgroupLimits LimitsOf(std::map<std::string, std::string> files) {
  return ReadCgroupLimits([&](const std::string& path) { return files[path]; });
}

TEST(CgroupLimits, TakesTheTightestAncestorInV2) {
  const CgroupLimits limits =
      LimitsOf({{"/proc/self/cgroup", "0::/pod/app\n"},
                {"/sys/fs/cgroup/pod/memory.max", "1000\n"},
                {"/sys/fs/cgroup/pod/cpu.max", "max 100000\n"},
                {"/sys/fs/cgroup/pod/app/memory.max", "2000\n"},
                {"/sys/fs/cgroup/pod/app/cpu.max", "250000 100000\n"}});
  EXPECT_EQ(limits.memory_bytes, 1000u);
  EXPECT_EQ(limits.cpus, 3u);
}

TEST(CgroupLimits, FindsAV1ContainersGroupAtTheMountPoint) {
  const CgroupLimits limits = LimitsOf(
      {{"/proc/self/cgroup", "4:memory:/docker/a\n1:cpu,cpuacct:/docker/a\n"},
       {"/sys/fs/cgroup/memory/memory.limit_in_bytes", "4096\n"},
       {"/sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us", "50000\n"},
       {"/sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us", "100000\n"}});
  EXPECT_EQ(limits.memory_bytes, 4096u);
  EXPECT_EQ(limits.cpus, 1u);
}

TEST(CgroupLimits, MaxAndMinusOneMeanNoLimit) {
  const CgroupLimits limits =
      LimitsOf({{"/proc/self/cgroup", "1:cpu:/\n0::/\n"},
                {"/sys/fs/cgroup/memory.max", "max\n"},
                {"/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "-1\n"},
                {"/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"}});
  EXPECT_EQ(limits.memory_bytes, kUnlimited);
  EXPECT_EQ(limits.cpus, kUnlimited);
}

}  // namespace
}  // namespace paramo
