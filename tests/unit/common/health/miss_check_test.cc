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
            "time): --memory-limit 9GiB would hold the tables in use, and "
            "3072MiB would about halve the misses of skewed keys");
}

TEST(MissCheck, AdvisesNoFlagAboveTheContainerOrTheMachine) {
  const auto advise = [](double container_gib, double machine_gib) {
    Process server = ServerWithMisses("a:1", 0.9, 4);
    server.metrics["paramo_container_memory_bytes"] = container_gib * 0x1p30;
    server.metrics["paramo_machine_memory_bytes"] = machine_gib * 0x1p30;
    const std::string text = DescribeMisses({server});
    return text.substr(text.find("): ") + 3);
  };
  const std::string effects =
      "4096MiB would hold the tables in use, and 2048MiB would about halve the "
      "misses of skewed keys";
  EXPECT_EQ(advise(0, 16), "--memory-limit " + effects);
  EXPECT_EQ(advise(4, 16), "--memory-limit " + effects);
  EXPECT_EQ(advise(1, 16), "a container with " + effects + "; it has 1024MiB");
  EXPECT_EQ(advise(2, 16),
            "a container with " + effects +
                "; it has 2048MiB, and its --memory-limit must rise with it");
  EXPECT_EQ(advise(1, 3),
            "the tables in use need 4096MiB, but the machine has 3072MiB; add "
            "servers");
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
