#include <algorithm>
#include <atomic>
#include <cstdint>
#include <deque>
#include <future>
#include <vector>

#include <gtest/gtest.h>

#include "common/base/limits.h"
#include "server/service/requests/push_pacer.h"
#include "server/service/storage/log_budget.h"

namespace paramo {
namespace {

constexpr uint64_t kMiB = uint64_t{1} << 20;
constexpr uint64_t kGiB = uint64_t{1} << 30;
constexpr absl::Duration kTick = absl::Milliseconds(20);

TEST(LogBudgetTest, PressureRisesFromAQuarterAboveTheTriggerToTwiceIt) {
  LogBudget budget({.fixed_trigger = 400 * kMiB});
  const auto pressure_at = [&](uint64_t mib) {
    budget.Update({.unflushed_log = mib * kMiB}, kTick);
    return budget.pressure();
  };
  EXPECT_EQ(pressure_at(500), 0);
  EXPECT_DOUBLE_EQ(pressure_at(650), 0.5);
  EXPECT_EQ(pressure_at(800), 1);
}

TEST(LogBudgetTest, LogKeptForPeersIsReleasedBeforePushesAreRefused) {
  LogBudget budget({.fixed_trigger = kGiB});
  budget.Update({.log_on_disk = 6 * kGiB}, kTick);
  EXPECT_FALSE(budget.is_short());
  budget.Update({.log_on_disk = 8 * kGiB + 1}, kTick);
  EXPECT_TRUE(budget.is_short());
  EXPECT_LT(budget.pressure(), 0.75);
}

TEST(LogBudgetTest, TheRebuildLimitYieldsBeforeTheLogOfACopyPacesPushes) {
  LogBudget budget({.fixed_trigger = kGiB});
  budget.Update({.unflushed_log = kGiB, .log_on_disk = 3 * kGiB}, kTick);
  EXPECT_EQ(budget.urgency(), 0);
  budget.Update({.unflushed_log = kGiB, .log_on_disk = 4 * kGiB}, kTick);
  EXPECT_DOUBLE_EQ(budget.urgency(), 0.25);
  budget.Update({.unflushed_log = kGiB, .log_on_disk = 11 * kGiB / 2}, kTick);
  EXPECT_EQ(budget.urgency(), 1);
  EXPECT_EQ(budget.pressure(), 0);
}

// This log takes no pushes from 16 x 16 MiB on.
TEST(LogBudgetTest, TheRebuildLimitYieldsBeforeATinyLogIsFull) {
  LogBudget budget({.fixed_trigger = 8 * kMiB, .segment_bytes = 16 * kMiB});
  budget.Update({.log_on_disk = 64 * kMiB}, kTick);
  EXPECT_EQ(budget.urgency(), 0);
  budget.Update({.log_on_disk = 144 * kMiB}, kTick);
  EXPECT_EQ(budget.urgency(), 1);
}

TEST(LogBudgetTest, TriggerFollowsTheTablesUpToTheReplayTimeAndTheDisk) {
  LogBudget budget({.replay_time = absl::Seconds(24)});
  EXPECT_EQ(budget.trigger(), kUnstoredLogBytesDefault);
  budget.Update({.tables = 300 * kMiB}, kTick);
  EXPECT_EQ(budget.trigger(), 600 * kMiB);
  // 2 x 2 ns to apply a byte, and 4 x 5 ns to read it.
  budget.Update({.tables = 100 * kGiB}, kTick);
  EXPECT_NEAR(budget.trigger(), 1e9, 1e3);
  budget.Update({.tables = 100 * kGiB, .disk_free = 1200 * kMiB}, kTick);
  EXPECT_EQ(budget.trigger(), 100 * kMiB);
}

TEST(LogBudgetTest, CostlyRecordsShortenTheLog) {
  LogBudget budget({.replay_time = absl::Seconds(22)});
  LogBudget::Reading reading{.tables = 100 * kGiB};
  for (int i = 0; i < 100; ++i) {
    reading.logged_total += 100'000'000;
    reading.replay_work_ns += 10'000'000'000;  // 100 ns a byte
    budget.Update(reading, absl::Seconds(10));
  }
  EXPECT_NEAR(budget.trigger(), 22 / 220e-9, 1e6);
}

TEST(LogBudgetTest, TheLogOfTheLastRunDoesNotStopPushes) {
  LogBudget budget({});
  budget.Update({.unflushed_log = 5 * kGiB, .replaying = true}, kTick);
  budget.Update({.unflushed_log = 5 * kGiB}, kTick);
  EXPECT_LT(budget.pressure(), 0.01);
  // The allowance ends with the debt.
  budget.Update({.unflushed_log = 0}, kTick);
  budget.Update({.unflushed_log = kGiB}, kTick);
  EXPECT_EQ(budget.pressure(), 1);
}

// Clients offer 2 GB/s. The disk stores 250 MB/s of log and of rows, which are
// flushed in turn from 64 shards of 45 MB.
TEST(LogBudgetTest, PacingSettlesAtASteadyRateWithoutRefusals) {
  constexpr double kDisk = 250e6;
  constexpr double kShardBytes = 45e6;
  const double seconds = absl::ToDoubleSeconds(kTick);
  LogBudget budget({.fixed_trigger = kGiB});
  std::deque<double> unflushed(64, 0);
  double flushed = 0;
  double lowest = kDisk;
  double highest = 0;
  for (int tick = 0; tick < 30'000; ++tick) {
    double sum = 0;
    for (const double bytes : unflushed) sum += bytes;
    budget.Update({.unflushed_log = static_cast<uint64_t>(sum)}, kTick);
    ASSERT_LT(budget.pressure(), 1);
    const bool flushing = sum >= kGiB;
    const double rate = std::min({2e9, PushPacer::RateAt(budget.pressure()),
                                  flushing ? 0.8 * kDisk : kDisk});
    for (double& bytes : unflushed) bytes += rate * seconds / 64;
    flushed += flushing ? (kDisk - rate) * seconds : 0;
    if (flushed >= kShardBytes) {
      flushed -= kShardBytes;
      unflushed.pop_front();
      unflushed.push_back(0);
    }
    if (tick < 15'000) continue;
    lowest = std::min(lowest, rate);
    highest = std::max(highest, rate);
  }
  EXPECT_GT(lowest, 0.35 * kDisk);
  EXPECT_LT(highest, 2 * lowest);
}

class PushPacerTest : public ::testing::Test {
 protected:
  // The future is ready once the request has run.
  std::future<void> Delay(size_t bytes) {
    const auto ran = std::make_shared<std::promise<void>>();
    pacer_.Delay(bytes, [this, ran] {
      ran_at_.push_back(clock_.Now());
      ran->set_value();
    });
    return ran->get_future();
  }

  FakeClock clock_;
  MetricsRegistry metrics_;
  std::vector<absl::Duration> ran_at_;
  PushPacer pacer_{clock_, metrics_};
};

TEST_F(PushPacerTest, AdmitsEverythingWithoutPressure) {
  for (int i = 0; i < 100; ++i) EXPECT_TRUE(pacer_.TryAdmit(kGiB));
}

TEST_F(PushPacerTest, AdmitsTheRateOfItsPressure) {
  pacer_.SetPressure(1);  // 1 MB/s
  int admitted = 0;
  for (int ms = 0; ms < 1000; ++ms) {
    while (pacer_.TryAdmit(10'000)) ++admitted;
    clock_.Advance(absl::Milliseconds(1));
  }
  EXPECT_NEAR(admitted, 100, 1);
}

TEST_F(PushPacerTest, NoRequestWaitsLongerThanTheLimit) {
  pacer_.SetPressure(1);
  ASSERT_TRUE(pacer_.TryAdmit(kGiB));
  ASSERT_FALSE(pacer_.TryAdmit(kGiB));
  std::future<void> first = Delay(kGiB);
  std::future<void> second = Delay(kGiB);
  const absl::Duration limit = absl::Milliseconds(kPaceDelayMaxMs);
  clock_.Advance(limit);
  first.wait();
  second.wait();
  EXPECT_EQ(ran_at_, std::vector({limit, limit}));
}

TEST_F(PushPacerTest, DelayedRequestsRunWhenThePressureEndsOrAtAStop) {
  pacer_.SetPressure(1);
  ASSERT_TRUE(pacer_.TryAdmit(kGiB));
  std::future<void> relieved = Delay(1);
  pacer_.SetPressure(0);
  relieved.wait();
  pacer_.SetPressure(1);
  pacer_.TryAdmit(kGiB);
  [[maybe_unused]] const std::future<void> stopped = Delay(1);
  pacer_.Stop();
  EXPECT_EQ(ran_at_.size(), 2);
  EXPECT_TRUE(pacer_.TryAdmit(kGiB));
}

TEST_F(PushPacerTest, AFollowersPressureIsCappedExpiresAndIsNotPassedOn) {
  pacer_.NotePeerPressure(1);
  EXPECT_EQ(pacer_.pressure(), 0.75);
  EXPECT_EQ(pacer_.own_pressure(), 0);
  for (int i = 0; i < 2; ++i) {
    clock_.Advance(absl::Seconds(1));
    pacer_.SetPressure(0);
  }
  EXPECT_EQ(pacer_.pressure(), 0);
}

}  // namespace
}  // namespace paramo
