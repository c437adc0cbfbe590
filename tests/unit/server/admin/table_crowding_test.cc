#include "server/admin/table_crowding.h"

#include <gtest/gtest.h>

namespace paramo {
namespace {

// Table 2 has nine tenths of the data and of the traffic, and all of it fits.
ServerLoad BusyServer() {
  return {.tables = {{1, {100, 10, 1000, 0}}, {2, {900, 90, 1000, 0}}},
          .memory_bytes = 2000};
}

// Table 2 is larger than the memory, and half of its keys need a read.
ServerLoad FullServer() {
  ServerLoad load = BusyServer();
  load.memory_bytes = 150;
  load.is_memory_full = true;
  load.tables[2].reads = 500;
  return load;
}

TEST(TableCrowdingTest, ABigBusyTableAloneIsHealthy) {
  for (const ServerLoad& load : {BusyServer(), FullServer(), ServerLoad()}) {
    EXPECT_EQ(FindMemoryCrowding(load).share, 0);
    EXPECT_EQ(FindTrafficCrowding(load).share, 0);
  }
}

TEST(TableCrowdingTest, ThrottlingBlamesTheMemoryOnlyIfItIsFull) {
  ServerLoad load = BusyServer();
  load.is_throttled = true;
  EXPECT_EQ(FindTrafficCrowding(load).table, 2U);
  EXPECT_DOUBLE_EQ(FindTrafficCrowding(load).share, 0.9);
  EXPECT_EQ(FindMemoryCrowding(load).share, 0);
  load.is_memory_full = true;
  EXPECT_EQ(FindMemoryCrowding(load).table, 2U);
  EXPECT_DOUBLE_EQ(FindMemoryCrowding(load).share, 0.9);
}

TEST(TableCrowdingTest, AModelDoesNotCrowdOutItsOwnTables) {
  ServerLoad load = FullServer();
  load.is_throttled = true;
  std::map<std::string, TableId> ids = {
      {"ads.v2.bias", 1}, {"ads.rows", 2}, {"ads.model", 3}};
  AssignModels(ids, load);
  EXPECT_EQ(FindMemoryCrowding(load).share, 0);
  EXPECT_EQ(FindTrafficCrowding(load).share, 0);
  ids["ads.v2.model"] = 4;
  AssignModels(ids, load);
  EXPECT_DOUBLE_EQ(FindMemoryCrowding(load).share, 0.9);
}

TEST(TableCrowdingTest, IdleTablesDoNotSufferAndDoNotThrottle) {
  ServerLoad load = FullServer();
  load.is_throttled = true;
  load.tables[1].bytes_per_second = 0;
  EXPECT_EQ(FindMemoryCrowding(load).share, 0);
  EXPECT_EQ(FindTrafficCrowding(load).share, 0);
  std::swap(load.tables[1].bytes_per_second, load.tables[2].bytes_per_second);
  EXPECT_EQ(FindMemoryCrowding(load).share, 0);
}

TEST(TableCrowdingTest, EvictingATableThatWouldFitIsCrowding) {
  ServerLoad load = FullServer();
  load.tables[1].reads = 101;
  EXPECT_DOUBLE_EQ(FindMemoryCrowding(load).share, 0.9);
  load.memory_bytes = 100;
  EXPECT_EQ(FindMemoryCrowding(load).share, 0);
}

TEST(TableCrowdingTest, EvenLoadBlamesNoTable) {
  ServerLoad load = FullServer();
  load.is_throttled = true;
  load.tables[3] = load.tables[2];
  EXPECT_EQ(FindMemoryCrowding(load).share, 0);
  EXPECT_EQ(FindTrafficCrowding(load).share, 0);
}

}  // namespace
}  // namespace paramo
