// Work that grows with a shard's rows leaves the thread that started it.
#include <cstring>
#include <functional>
#include <string>
#include <vector>

#include <gtest/gtest.h>

#include "common/base/check.h"
#include "tests/unit/server/shard/shard_harness.h"

namespace paramo {
namespace {

class LongWorkTest : public testing::Test {
 protected:
  static constexpr Key kLongWorkRows = 100'000;

  LongWorkTest() {
    h_.Apply();
    h_.port().DeferJobsTo(&jobs_);
    std::string record(table().layout().record_bytes(), '\0');
    for (Key key = 0; key < kLongWorkRows; ++key) {
      const RowHeader header = {key, 1, 0, /*count=*/1, 0, 0};
      std::memcpy(record.data(), &header, sizeof(header));
      PARAMO_CHECK(table().Restore(record).ok());
    }
  }

  TableShard& table() { return *h_.shard().mutable_table(kTable); }

  size_t RunJobs() {
    size_t count = 0;
    for (; !jobs_.empty(); ++count) {
      for (const auto& job : std::exchange(jobs_, {})) job();
    }
    return count;
  }

  ShardHarness h_;
  std::vector<std::function<void()>> jobs_;
};

TEST_F(LongWorkTest, TheFirstChecksumTakesAJobForEachSlice) {
  h_.shard().Post([&] { EXPECT_FALSE(h_.shard().Checksum()); });
  EXPECT_EQ(RunJobs(), kLongWorkRows / 4096);
  EXPECT_TRUE(h_.shard().tables().summed());
}

TEST_F(LongWorkTest, ALowerBudgetEvictsMostRowsInTheBackground) {
  h_.SetTable([](v1::TableSpec& spec) { spec.set_memory_budget(4096); });
  h_.Apply();
  EXPECT_GT(table().resident_rows(), kLongWorkRows - 40'000);
  RunJobs();
  EXPECT_LT(table().resident_rows(), 100U);
}

TEST_F(LongWorkTest, ADroppedTableIsFreedInTheBackground) {
  h_.view().tables.erase(kTable);
  h_.Apply();
  EXPECT_EQ(h_.shard().table(kTable), nullptr);
  EXPECT_EQ(RunJobs(), 1U);
}

}  // namespace
}  // namespace paramo
