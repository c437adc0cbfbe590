#include "server/service/storage/memory_governor.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <sstream>

#include "common/base/random.h"
#include "server/service/storage/derived_sizes.h"
#include "server/service/storage/disk_watch.h"
#include "server/service/storage/miss_watch.h"
#include "server/service/storage/process_memory.h"

namespace paramo {
namespace {

class MemoryGovernorTest : public testing::Test {
 protected:
  static constexpr uint64_t kLimit = uint64_t{2} << 30;
  static constexpr uint64_t kPercent = kLimit / 100;

  uint64_t Resident() const { return rows_.used() + other_ + free_; }

  // A table that wants `demand` bytes grows or shrinks to its share.
  void Settle(uint64_t demand) {
    table_.Set({.rows = rows_.used(), .demand = demand});
    for (int step = 0; step < 2000; ++step) {
      table_.Set({.rows = std::min(demand, rows_.share()), .demand = demand});
      governor_.Rebalance();
      ASSERT_FALSE(rows_.overcommitted());
    }
  }

  FakeClock clock_;
  const MemoryPlan plan_ = MemoryPlan::Of(kLimit, /*threads=*/2);
  RowMemory rows_{plan_.rows, plan_.overdraft};
  RowMemory::Account table_{rows_};
  Budget replies_{kLimit};
  uint64_t other_ = 0;
  uint64_t free_ = 0;
  uint64_t sessions_ = 0;
  MemoryGovernor governor_{{.plan = plan_,
                            .clock = clock_,
                            .rows = rows_,
                            .replies = replies_,
                            .measure = [this] { return Resident(); },
                            .release_free = [this] { free_ = 0; },
                            .sessions = [this] { return sessions_; }}};
};

TEST_F(MemoryGovernorTest, ReleasesFreeMemoryBeforeRows) {
  other_ = 20 * kPercent;
  free_ = 10 * kPercent;
  table_.Set({.rows = 66 * kPercent, .demand = 66 * kPercent});
  governor_.Rebalance();
  EXPECT_EQ(free_, 0U);
  EXPECT_EQ(rows_.share(), kUnlimited);
}

TEST_F(MemoryGovernorTest, RowsLeaveRoomForSessions) {
  other_ = 22 * kPercent;  // the plan alone would fill 89%
  sessions_ = 10 * kPercent;
  Settle(kLimit);
  EXPECT_LE(rows_.capacity(), plan_.level - other_);
  other_ = 17 * kPercent;
  sessions_ = 0;
  Settle(kLimit);
  EXPECT_GE(rows_.capacity(), plan_.rows);
}

TEST_F(MemoryGovernorTest, RowsGrowBeyondThePlanIntoUnusedMemory) {
  other_ = 14 * kPercent;
  Settle(kLimit);
  EXPECT_GT(rows_.capacity(), plan_.rows + 2 * kPercent);
  EXPECT_LE(Resident(), 85 * kPercent);
}

TEST_F(MemoryGovernorTest, RowsDoNotTakeTheMemoryOfARecentPeak) {
  other_ = 17 * kPercent;
  Settle(kLimit);
  const uint64_t capacity = rows_.capacity();
  other_ = 0;
  governor_.Rebalance();
  EXPECT_LE(rows_.capacity(), capacity + kPercent);
}

TEST_F(MemoryGovernorTest, RowsGetWhatTheRestLeaves) {
  BitGen random(/*seed=*/1);
  for (int i = 0; i < 100; ++i) {
    other_ = random.Below(80) * kPercent;
    const uint64_t demand = random.Below(150) * kPercent;
    Settle(demand);
    const auto expected = [&](uint64_t percent) {
      const uint64_t most = std::max(plan_.rows, plan_.level - plan_.others);
      return std::min(demand, std::clamp(percent * kPercent - other_,
                                         plan_.rows / 2, most));
    };
    ASSERT_GE(rows_.used() + kPercent / 2, expected(84)) << i;
    ASSERT_LE(rows_.used(), expected(87)) << i;
  }
}

TEST_F(MemoryGovernorTest, StopsABurstBetweenTwoRebalances) {
  governor_.Rebalance();
  while (governor_.Admit(kPercent)) other_ += 4 * kPercent;
  EXPECT_GT(other_, 90 * kPercent);
  EXPECT_LT(other_, kLimit);
}

TEST_F(MemoryGovernorTest, AdmitsSlowlyWhileWaitingPullsFillTheMemory) {
  other_ = 80 * kPercent;
  BudgetCharge pulls;
  ASSERT_TRUE(replies_.TryCharge(11 * kPercent, pulls));
  const auto percent_admitted_in_20_s = [&] {
    int admitted = 0;
    for (int ms = 0; ms < 20'000; ++ms) {
      admitted += governor_.Admit(kPercent) ? 1 : 0;
      clock_.Advance(absl::Milliseconds(1));
    }
    return admitted;
  };
  EXPECT_NEAR(percent_admitted_in_20_s(), 40, 1);
  other_ += 3 * kPercent;
  EXPECT_NEAR(percent_admitted_in_20_s(), 5, 1);
  pulls = {};
  for (int i = 0; i < 100; ++i) EXPECT_TRUE(governor_.Admit(kPercent));
}

TEST(MemoryPlanTest, RowsBeyondThePlanLowerTheAdmissionOfASmallServer) {
  const MemoryPlan plan = MemoryPlan::Of(uint64_t{512} << 20, /*threads=*/2);
  EXPECT_EQ(plan.MarksFor(plan.rows).slow, plan.Percent(90));
  EXPECT_EQ(plan.MarksFor(2 * plan.rows).slow, uint64_t{416} << 20);
  EXPECT_EQ(plan.level, uint64_t{400} << 20);
}

TEST(MemoryPlanTest, FullLanesAndABurstFitAboveTheLevel) {
  for (uint64_t limit = uint64_t{1} << 30; limit <= uint64_t{1} << 40;
       limit += limit / 3) {
    const BufferPlan buffers = BufferPlan::Of(limit);
    const MemoryPlan plan = MemoryPlan::Of(limit, /*threads=*/32);
    const uint64_t lanes = buffers.lane * buffers.lane_count;
    EXPECT_LE(plan.level + lanes + (uint64_t{160} << 20), limit);
    EXPECT_LE(plan.MarksFor(0).critical + lanes, limit);
    EXPECT_LE(plan.MarksFor(0).slow + (uint64_t{150} << 20), limit);
    EXPECT_GT(plan.MarksFor(limit).slow, plan.rows + plan.others);
    EXPECT_GE(buffers.lane_count, 8U);
  }
}

TEST(ProcessMemoryTest, UsesTheTotalWhereTheKernelReportsNoParts) {
  const auto read = [](const char* text) {
    std::istringstream status(text);
    return ReadProcessMemory(status);
  };
  EXPECT_EQ(read("Name:\tserver\nVmRSS:\t9000 kB\nRssAnon:\t3 kB\n"
                 "RssFile:\t2 kB\nRssShmem:\t1 kB\n"),
            6U << 10);
  EXPECT_EQ(read("VmSize:\t99999 kB\nVmRSS:\t9000 kB\nThreads:\t4\n"),
            9000U << 10);
  EXPECT_EQ(read(""), 0U);
}

TEST_F(MemoryGovernorTest, WeighsTheUseOfTheTables) {
  std::atomic<uint64_t> busy_keys = 0;
  const std::atomic<uint64_t> idle_keys = 0;
  RowMemory::Account busy(rows_, &busy_keys);
  RowMemory::Account idle(rows_, &idle_keys);
  busy.Set({.demand = kLimit, .records = kLimit >> 10});
  idle.Set({.demand = kLimit, .records = kLimit >> 10});
  EXPECT_EQ(rows_.SumActiveDemand(), 2 * kLimit);
  for (int step = 0; step < 60 * CapacityPolicy::kStepsPerSecond; ++step) {
    busy_keys += 100'000;
    governor_.Rebalance();
  }
  EXPECT_GT(busy.share(), 30 * idle.share());
  EXPECT_EQ(rows_.SumActiveDemand(), kLimit);
}

TEST(MissWatchTest, AnUploadOfNewKeysHasNoMisses) {
  MissWatch watch;
  for (int i = 0; i < 100; ++i) watch.Sample(true, 0, absl::Milliseconds(100));
  EXPECT_EQ(watch.share(), 0);
  for (int i = 1; i < 1000; ++i) {
    watch.Sample(i % 4 != 0, i, absl::Milliseconds(100));
  }
  EXPECT_NEAR(watch.share(), 0.75, 0.02);
}

TEST(DiskWatchTest, CountsWaitsOnlyWhileTheLogsWritesTakeMostOfTheTime) {
  const auto share = [](bool is_paced, size_t buffered, double in_disk) {
    DiskWatch watch;
    LogStats log;
    log.buffered_bytes = buffered;
    for (int i = 0; i < 1000; ++i) {
      log.write_ns += static_cast<uint64_t>(in_disk * 1e8);
      watch.Sample(is_paced, log, absl::Milliseconds(100));
    }
    return watch.share();
  };
  EXPECT_NEAR(share(true, 0, 0.9), 1, 0.01);
  EXPECT_NEAR(share(false, kLogKeptBytes, 0.9), 1, 0.01);
  EXPECT_EQ(share(false, kLogWriteBytes, 0.9), 0);
  EXPECT_EQ(share(true, kLogKeptBytes, 0.2), 0);
}

TEST(MemoryPlanTest, BuffersAreAsLargeAsInRelease030) {
  ServerOptions options;
  options.memory_limit = uint64_t{2} << 30;
  options = WithDerivedSizes(options);
  EXPECT_EQ(options.held_bytes_max, uint64_t{256} << 20);
  EXPECT_EQ(options.receive_bytes_max, uint64_t{512} << 20);
}

TEST(MemoryPlanTest, TheLogsSegmentsFollowTheDiskLimit) {
  const auto segment_mib = [](uint64_t disk_mib) {
    ServerOptions options;
    options.memory_limit = uint64_t{8} << 30;
    options.disk_limit = disk_mib << 20;
    return WithDerivedSizes(options).log_segment_bytes >> 20;
  };
  EXPECT_EQ(segment_mib(0), 128U);
  EXPECT_EQ(segment_mib(256), 8U);
  EXPECT_EQ(segment_mib(2048), 32U);
  EXPECT_EQ(segment_mib(1 << 20), 128U);
}

}  // namespace
}  // namespace paramo
