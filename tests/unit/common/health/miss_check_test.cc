#include "common/health/miss_check.h"

#include <gtest/gtest.h>

#include <string>
#include <utility>

namespace paramo::health {
namespace {

Process ServerWithMisses(std::string address, double share, double wanted_gib) {
  Process server;
  server.address = std::move(address);
  server.metrics = {{"paramo_miss_time_share", share},
                    {"paramo_rows_fetched_total", 1000},
                    {"paramo_memory_limit_bytes", 0x1p30},
                    {"paramo_memory_wanted_bytes", wanted_gib * 0x1p30}};
  return server;
}

TEST(MissCheck, AdvisesTheLimitOfTheServerWithTheMostRows) {
  EXPECT_EQ(DescribeMisses({ServerWithMisses("a:1", 0.9, 4),
                            ServerWithMisses("b:1", 0.6, 9),
                            ServerWithMisses("c:1", 0.1, 25)}),
            "misses set the pace on a:1 (90% of the time), b:1 (60% of the "
            "time): --memory-limit 9GiB would hold all rows, and 3072MiB "
            "would about halve the misses of skewed keys");
}

TEST(MissCheck, AdvisesTheTablesBudgetIfTheLimitHoldsAllRows) {
  EXPECT_NE(
      DescribeMisses({ServerWithMisses("a:1", 0.9, 0)}).find("--memory-budget"),
      std::string::npos);
}

TEST(MissCheck, RareMissesNeedNoAdvice) {
  EXPECT_EQ(DescribeMisses({ServerWithMisses("a:1", 0.2, 4), Process{}}), "");
}

}  // namespace
}  // namespace paramo::health
