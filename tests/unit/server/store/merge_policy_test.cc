#include "server/store/runs/merge_policy.h"

#include <algorithm>
#include <cmath>
#include <numeric>

#include "tests/unit/server/store/run_test_util.h"

namespace paramo {
namespace {

constexpr uint64_t kOneMiB = 1 << 20;

TableUse ColdUse(uint64_t live_bytes) {
  return {.live_bytes = live_bytes, .resident = false};
}

constexpr uint64_t kAny = UINT64_MAX;

// The next merge of a store with one table shard.
MergeRange ChooseMerge(std::vector<uint64_t> runs, TableUse use) {
  MergePolicy policy;
  policy.Set({0, 1}, {.bytes = std::move(runs), .use = use});
  const std::vector<MergePolicy::Merge> merges = policy.Choose(kAny, kAny);
  return merges.empty() ? MergeRange{} : merges[0].range;
}

double MergeDebt(std::vector<uint64_t> runs, TableUse use) {
  MergePolicy policy;
  policy.Set({0, 1}, {.bytes = std::move(runs), .use = use});
  return policy.debt();
}

// The run sizes of one table shard whose merges keep up with its flushes.
struct MergeSimulation {
  void Flush(uint64_t bytes, TableUse use) {
    runs.push_back(bytes);
    flushed += static_cast<double>(bytes);
    for (MergeRange range; !(range = ChooseMerge(runs, use)).empty();) {
      ASSERT_GE(range.end, range.begin + 2);
      ASSERT_LE(range.end, runs.size());
      const auto begin = runs.begin() + static_cast<ptrdiff_t>(range.begin);
      const auto end = runs.begin() + static_cast<ptrdiff_t>(range.end);
      // The worst case: the inputs share no key unless they have to.
      *begin =
          std::min(std::accumulate(begin, end, uint64_t{0}), use.live_bytes);
      merged += static_cast<double>(*begin);
      runs.erase(begin + 1, end);
    }
    runs_max = std::max(runs_max, runs.size());
    debt_max = std::max(debt_max, MergeDebt(runs, use));
  }

  std::vector<uint64_t> runs;
  double flushed = 0;
  double merged = 0;
  size_t runs_max = 0;
  double debt_max = 0;
};

TEST(MergePolicy, LeavesFewRunsAlone) {
  EXPECT_TRUE(ChooseMerge({}, ColdUse(0)).empty());
  EXPECT_TRUE(ChooseMerge({kOneMiB}, ColdUse(0)).empty());
  EXPECT_TRUE(ChooseMerge({kOneMiB, kOneMiB}, ColdUse(2 * kOneMiB)).empty());
}

TEST(MergePolicy, MergesAllRunsOfAMostlyObsoleteTableUnlessItIsResident) {
  const std::vector<uint64_t> runs(3, kOneMiB);
  const MergeRange range = ChooseMerge(runs, ColdUse(kOneMiB));
  EXPECT_EQ(range.begin, 0U);
  EXPECT_EQ(range.end, 3U);
  EXPECT_TRUE(ChooseMerge(runs, {.live_bytes = kOneMiB}).empty());
}

TEST(MergePolicy, MergesAllRunsWhileTheOutputFitsIntoThreeTimesTheTable) {
  const std::vector<uint64_t> runs = {10 * kOneMiB, 6 * kOneMiB};
  EXPECT_EQ(ChooseMerge(runs, ColdUse(10 * kOneMiB)).end, 2U);
}

TEST(MergePolicy, MergesSmallRunsWithoutRewritingALargeOne) {
  std::vector<uint64_t> runs(13, kOneMiB);
  runs[0] = 1000 * kOneMiB;
  const MergeRange range = ChooseMerge(runs, ColdUse(1000 * kOneMiB));
  EXPECT_EQ(range.begin, 1U);
  EXPECT_EQ(range.end, 13U);
}

TEST(MergePolicy, BoundsRunsAndRewritesOfAGrowingTable) {
  constexpr int kFlushes = 5000;
  MergeSimulation table;
  for (uint64_t i = 1; i <= kFlushes; ++i) {
    table.Flush(kOneMiB, ColdUse(i * kOneMiB));
  }
  EXPECT_LE(table.runs_max, 24U);
  EXPECT_LE(table.merged / table.flushed, std::log(kFlushes) / std::log(3));
  EXPECT_LE(table.debt_max, 0.2);
}

TEST(MergePolicy, BoundsRunsRewritesAndSpaceUnderIrregularUpdates) {
  SCOPED_TRACE(absl::StrCat("seed ", StoreTestSeed()));
  BitGen random(StoreTestSeed());
  constexpr uint64_t kLiveBytes = 1024 * kOneMiB;
  MergeSimulation table;
  table.runs = {kLiveBytes};
  for (int i = 0; i < 10'000; ++i) {
    // From 256 bytes to 16 MiB.
    table.Flush(uint64_t{256} << random.Below(17), ColdUse(kLiveBytes));
    ASSERT_LT(std::reduce(table.runs.begin(), table.runs.end()),
              2 * kLiveBytes);
  }
  EXPECT_LE(table.runs_max, 24U);
  EXPECT_LE(table.merged / table.flushed, 6);
}

TEST(MergePolicy, BoundsTheSmallRunsOfAResidentTable) {
  MergeSimulation table;
  table.runs = {1024 * kOneMiB};
  for (int i = 0; i < 5000; ++i) {
    table.Flush(20'000, {.live_bytes = 1024 * kOneMiB});
  }
  EXPECT_EQ(table.runs.front(), 1024 * kOneMiB);
  EXPECT_LE(table.runs_max, 64U);
  EXPECT_LE(table.merged / table.flushed, 8);
  EXPECT_EQ(table.debt_max, 0);
}

TEST(MergePolicy, DebtGrowsWithRunsAndWithSpace) {
  const auto debt = [](size_t runs, uint64_t run_mib) {
    return MergeDebt(std::vector<uint64_t>(runs, run_mib * kOneMiB),
                     ColdUse(936 * kOneMiB));  // 1000 MiB with the slack
  };
  EXPECT_EQ(debt(24, 1), 0);
  EXPECT_DOUBLE_EQ(debt(34, 1), 0.5);
  EXPECT_EQ(debt(50, 1), 1);
  EXPECT_EQ(debt(2, 875), 0);
  EXPECT_DOUBLE_EQ(debt(2, 1000), 0.5);
  EXPECT_EQ(debt(3, 1000), 1);
  EXPECT_EQ(debt(1, 3000), 0);  // no merge could help
}

// 640 table shards of 1 MiB each, all with the same outdated bytes.
class TurnsTest : public testing::Test {
 protected:
  void SetAll(uint64_t outdated_kib) {
    for (ShardId shard = 0; shard < 64; ++shard) {
      for (TableId table = 1; table <= 10; ++table) {
        policy_.Set({shard, table}, {.bytes = {kOneMiB, outdated_kib << 10},
                                     .use = ColdUse(kOneMiB)});
      }
    }
  }
  std::vector<TableShardId> MergeAllThatAreDue() {
    std::vector<TableShardId> merged;
    for (;;) {
      const auto merges = policy_.Choose(64 * kOneMiB, kAny);
      if (merges.empty()) return merged;
      for (const auto& [id, range] : merges) {
        merged.push_back(id);
        policy_.Set(id, {.bytes = {kOneMiB}, .use = ColdUse(kOneMiB)});
      }
    }
  }

  MergePolicy policy_;
};

TEST_F(TurnsTest, TableShardsThatReachTheRatioTogetherAreMergedInTurn) {
  SetAll(500);
  EXPECT_TRUE(MergeAllThatAreDue().empty());
  SetAll(550);
  const std::vector<TableShardId> first = MergeAllThatAreDue();
  EXPECT_GE(first.size(), 25U);  // 22 KiB of each 534 are too much
  EXPECT_LE(first.size(), 64U);
  SetAll(550);
  const std::vector<TableShardId> second = MergeAllThatAreDue();
  EXPECT_TRUE(std::ranges::is_sorted(first));
  EXPECT_GT(second.front(), first.back());
}

TEST_F(TurnsTest, ManySmallTableShardsArePacedLikeOneLargeOne) {
  SetAll(1500);
  EXPECT_GT(policy_.debt(), 0.9);
}

TEST_F(TurnsTest, SmallMergesPassTheTurns) {
  SetAll(600);
  std::vector<uint64_t> runs(11, 20 << 10);
  runs[0] = kOneMiB;
  policy_.Set({40, 1}, {.bytes = runs, .use = ColdUse(kOneMiB)});
  const auto merges = policy_.Choose(64 * kOneMiB, kAny);
  ASSERT_EQ(merges.size(), 1U);
  EXPECT_EQ(merges[0].id, TableShardId(40, 1));
  EXPECT_EQ(merges[0].range.begin, 1U);
}

TEST_F(TurnsTest, ATableShardThatIsFarAheadDoesNotWaitForTheOthers) {
  SetAll(0);
  policy_.Set({7, 7},
              {.bytes = {kOneMiB, kOneMiB, kOneMiB}, .use = ColdUse(kOneMiB)});
  EXPECT_EQ(MergeAllThatAreDue(), (std::vector<TableShardId>{{7, 7}}));
}

}  // namespace
}  // namespace paramo
