// Simulates a long run beyond memory, with the real pools and the real policies
// for memory and merges. Only the disk is a model: a run is a set of keys.
#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <bitset>
#include <cmath>
#include <cstdio>
#include <deque>
#include <vector>

#include "common/base/random.h"
#include "server/store/runs/merge_policy.h"
#include "server/table/memory/memory_policy.h"
#include "server/table/memory/pool_budget.h"

namespace paramo {
namespace {

// A sixteenth of a server with 512 MiB, 26 tables and 64 shards.
constexpr size_t kParts = 104;
constexpr size_t kPartRows = 5600;
constexpr size_t kStepKeys = 22;  // of each part
constexpr uint64_t kSimulatedRowBytes = 288;
constexpr uint64_t kLiveBytes = kParts * kPartRows * kSimulatedRowBytes;
constexpr uint64_t kOtherBytes = uint64_t{130} << 16;
// A page's entry and ten bits for each of its keys.
constexpr double kIndexPerByte = 0.0087;

MemoryPlan SixteenthOf(MemoryPlan plan) {
  for (uint64_t* bytes :
       {&plan.limit, &plan.rows, &plan.overdraft, &plan.indexes, &plan.others,
        &plan.sudden, &plan.level}) {
    *bytes /= 16;
  }
  return plan;
}

// The sums or the highest values of some steps.
struct Figures {
  double misses = 0;
  double flushed_bytes = 0;
  double merged_bytes = 0;
  double flushes = 0;  // runs that flushes wrote
  double runs = 0;
  double run_bytes = 0;
  double process_bytes = 0;
  double debt = 0;
  double row_bytes = 0;  // at the end
};

// One table on one shard.
class SimulatedPart {
 public:
  using Keys = std::bitset<kPartRows>;

  SimulatedPart(TableShardId id, RowMemory& memory) : id_(id), memory_(memory) {
    budget_.SetEvicted(kPartRows);
    budget_.Update(kUnlimited, &memory_);
    runs_.push_back(Keys().set());
  }

  // Pulls and pushes the keys, and returns the misses.
  size_t Step(const std::vector<Key>& keys) {
    budget_.Update(kUnlimited, &memory_);
    budget_.NoteUse(2 * keys.size());
    size_t misses = 0;
    for (const Key key : keys) {
      misses += Load(key) ? 1 : 0;
      pool_.CountUse(pool_.Find(key), RowUse::kRead);
    }
    Evict();
    for (const Key key : keys) {
      misses += Load(key) ? 1 : 0;
      pool_.CountUse(pool_.Find(key), RowUse::kUpdate);
      pool_.SetDirty(pool_.Find(key));
    }
    return misses;
  }

  PoolState state() const {
    return {.budget = budget_.bytes() / kSimulatedRowBytes,
            .size = pool_.size(),
            .dirty = pool_.dirty(),
            .kept = pool_.awaited()};
  }

  // Both return the bytes written.
  uint64_t Flush() {
    Keys run;
    size_t looks = SIZE_MAX;
    for (size_t left = RecordsToStore(state(), false); left > 0; --left) {
      const uint32_t row = pool_.NextToClean(looks);
      if (row == kNoRow) break;
      run.set(pool_.Header(row).key);
      pool_.StartFlush(row);
      pool_.EndFlush(row, /*stored=*/true);
    }
    if (run.any()) runs_.push_back(run);
    return run.count() * kSimulatedRowBytes;
  }
  uint64_t Merge(MergeRange range) {
    Keys& merged = runs_[range.begin];
    for (size_t i = range.begin + 1; i < range.end; ++i) merged |= runs_[i];
    runs_.erase(runs_.begin() + range.begin + 1, runs_.begin() + range.end);
    return merged.count() * kSimulatedRowBytes;
  }

  void Report(MergePolicy& policy) {
    MergePolicy::Runs sizes = {.bytes = {},
                               .use = {kPartRows * kSimulatedRowBytes, false}};
    run_bytes_ = 0;
    for (const Keys& run : runs_) {
      run_bytes_ += sizes.bytes.emplace_back(run.count() * kSimulatedRowBytes);
    }
    policy.Set(id_, std::move(sizes));
  }

  size_t runs() const { return runs_.size(); }
  uint64_t run_bytes() const { return run_bytes_; }
  const RowPool& pool() const { return pool_; }

 private:
  bool Load(Key key) {
    if (pool_.Find(key) != kNoRow) return false;
    const uint32_t row = pool_.Allocate();
    pool_.Header(row) = {key, 1, 0, 1, 0, 0};
    pool_.Link(row);
    NoteChange(1);
    return true;
  }
  void Evict() {
    const uint64_t budget = state().budget;
    NoteChange(pool_.Evict(pool_.size() - std::min(pool_.size(), budget),
                           [](uint32_t) {}));
    NoteChange(pool_.Shrink(budget_.slot_bytes(), SIZE_MAX,
                            [](uint32_t, uint32_t) {}));
  }
  void NoteChange(size_t records) {
    budget_.SetEvicted(kPartRows - pool_.size());
    budget_.NoteChange(records);
  }

  const TableShardId id_;
  RowMemory& memory_;
  RowPool pool_{kSimulatedRowBytes, kSimulatedRowBytes};
  PoolBudget budget_{pool_};
  std::vector<Keys> runs_;
  uint64_t run_bytes_ = 0;
};

class SimulatedServer {
 public:
  // Merges read up to `merge_bytes` in a step.
  explicit SimulatedServer(uint64_t merge_bytes) : merge_bytes_(merge_bytes) {
    for (ShardId shard = 0; shard < kParts; ++shard) {
      parts_.emplace_back(TableShardId(shard, 1), memory_).Report(merges_);
    }
  }

  Figures Run(int steps) {
    Figures figures;
    for (int step = 0; step < steps; ++step) {
      // Pacing leaves out steps, during which merges go on.
      if (random_.Uniform() >= merges_.debt()) Train(figures);
      Flush(figures);
      Merge(figures);
      Measure(figures);
    }
    return figures;
  }

  const MemoryPlan& plan() const { return plan_; }

 private:
  // Zipf keys. A shard has every 64th rank, and its first rank is near 32.
  std::vector<Key> DrawKeys() {
    std::vector<Key> keys(kStepKeys);
    for (Key& key : keys) {
      key = static_cast<Key>(std::pow(2.0 * kPartRows, random_.Uniform()) / 2);
    }
    std::ranges::sort(keys);
    keys.erase(std::unique(keys.begin(), keys.end()), keys.end());
    return keys;
  }

  void Train(Figures& figures) {
    for (SimulatedPart& part : parts_) figures.misses += part.Step(DrawKeys());
  }

  void Flush(Figures& figures) {
    if (std::ranges::none_of(parts_, [](const SimulatedPart& part) {
          return NeedOfFlush(part.state()) == FlushNeed::kUrgent;
        })) {
      return;
    }
    for (SimulatedPart& part : parts_) {
      const uint64_t bytes = part.Flush();
      if (bytes == 0) continue;
      figures.flushed_bytes += bytes;
      ++figures.flushes;
      part.Report(merges_);
    }
  }

  void Merge(Figures& figures) {
    merge_credit_ = std::min<int64_t>(merge_credit_, 0) + merge_bytes_;
    if (merge_credit_ <= 0) return;
    for (const auto& [id, range] : merges_.Choose(merge_bytes_, UINT64_MAX)) {
      const uint64_t bytes = parts_[id.first].Merge(range);
      figures.merged_bytes += bytes;
      merge_credit_ -= bytes;
      parts_[id.first].Report(merges_);
    }
  }

  void Measure(Figures& figures) {
    double runs = 0;
    double run_bytes = 0;
    uint64_t pool_bytes = 0;
    figures.row_bytes = 0;
    for (const SimulatedPart& part : parts_) {
      runs += part.runs();
      run_bytes += part.run_bytes();
      pool_bytes += part.pool().bytes();
      figures.row_bytes += part.pool().resident_bytes();
    }
    const uint64_t indexes = run_bytes * kIndexPerByte;
    const uint64_t charged = IndexBytesToCharge(
        plan_, indexes, MergePolicy::kPacedRatio * kLiveBytes * kIndexPerByte);
    indexes_.Set({.overhead = charged, .reserved = charged - indexes});
    const uint64_t process = kOtherBytes + indexes + pool_bytes;
    memory_.SetCapacity(capacity_.Step({.process = process,
                                        .rows = memory_.used(),
                                        .reserved = memory_.reserved(),
                                        .capacity = memory_.capacity()}));
    figures.runs = std::max(figures.runs, runs);
    figures.run_bytes = std::max(figures.run_bytes, run_bytes);
    figures.process_bytes = std::max<double>(figures.process_bytes, process);
    figures.debt = std::max(figures.debt, merges_.debt());
  }

  const uint64_t merge_bytes_;
  const MemoryPlan plan_ =
      SixteenthOf(MemoryPlan::Of(uint64_t{512} << 20, /*threads=*/2));
  RowMemory memory_{plan_.rows, plan_.overdraft};
  RowMemory::Account indexes_{memory_};
  CapacityPolicy capacity_{plan_};
  MergePolicy merges_;
  std::deque<SimulatedPart> parts_;
  int64_t merge_credit_ = 0;
  BitGen random_{/*seed=*/1};
};

// Three tables with uniform keys, on a server that holds one and a half.
class SimulatedTables {
 public:
  static constexpr size_t kTables = 3;
  static constexpr size_t kShards = 2;
  static constexpr uint64_t kTableBytes =
      kShards * kPartRows * (kSimulatedRowBytes + RowPool::kOverheadBytes);
  static constexpr uint64_t kCapacity = kTableBytes * 3 / 2;
  using Rates = std::array<size_t, kTables>;  // keys of a shard in a second

  SimulatedTables() {
    for (ShardId part = 0; part < kTables * kShards; ++part) {
      parts_.emplace_back(TableShardId(part, 1), memory_);
    }
  }

  // Returns the misses of each table in the last second.
  Rates Run(int seconds, Rates rates) {
    Rates misses = {};
    for (int second = 0; second < seconds; ++second) {
      misses = {};
      for (size_t part = 0; part < parts_.size(); ++part) {
        std::vector<Key> keys(rates[part / kShards]);
        for (Key& key : keys) key = random_.Below(kPartRows);
        misses[part / kShards] += parts_[part].Step(keys);
        parts_[part].Flush();
      }
      memory_.WeighUse();
    }
    return misses;
  }

  // The share of a table's rows that is in memory.
  double Resident(size_t table) const {
    double rows = 0;
    for (size_t shard = 0; shard < kShards; ++shard) {
      rows += parts_[table * kShards + shard].pool().size();
    }
    return rows / (kShards * kPartRows);
  }

  const RowMemory& memory() const { return memory_; }

 private:
  RowMemory memory_{kCapacity};
  std::deque<SimulatedPart> parts_;
  BitGen random_{/*seed=*/1};
};

TEST(MemoryFollowsUse, IdleTablesKeepOnlyWhatTheBusyOneLeaves) {
  SimulatedTables server;
  server.Run(30, {500, 500, 500});
  EXPECT_NEAR(server.Resident(0), 0.5, 0.06);
  EXPECT_LE(server.Run(90, {500, 0, 0})[0], 10U);
  EXPECT_NEAR(server.Resident(1), 0.25, 0.06);
  EXPECT_NEAR(server.Resident(2), 0.25, 0.06);
  EXPECT_LE(server.memory().used(), 1.03 * SimulatedTables::kCapacity);
  EXPECT_NEAR(server.memory().SumActiveDemand(), SimulatedTables::kTableBytes,
              0.03 * SimulatedTables::kTableBytes);
}

TEST(MemoryFollowsUse, AWakingTableGetsItsShareAsFastAsItLoadsRows) {
  SimulatedTables server;
  server.Run(120, {500, 0, 0});
  server.Run(20, {500, 500, 0});
  EXPECT_NEAR(server.Resident(0), 0.74, 0.06);
  EXPECT_NEAR(server.Resident(1), 0.74, 0.06);
  EXPECT_LE(server.Run(80, {0, 500, 0})[1], 10U);
}

TEST(MemoryFollowsUse, CompetingTablesKeepSteadyShares) {
  SimulatedTables server;
  server.Run(120, {600, 300, 30});
  const uint64_t share = server.memory().share();
  for (int period = 0; period < 10; ++period) {
    // The jobs take turns, and their rates vary.
    server.Run(1, {1200, 0, 25});
    server.Run(1, {0, 600, 35});
    EXPECT_EQ(server.memory().share(), share);
  }
  EXPECT_NEAR(server.Resident(0), server.Resident(1), 0.06);
  EXPECT_NEAR(server.Resident(2) / server.Resident(0), 0.22, 0.08);
}

TEST(MemoryFollowsUse, APauseOrATrickleTakesNoRows) {
  SimulatedTables server;
  server.Run(120, {500, 0, 0});
  server.Run(3600, {0, 0, 0});
  server.Run(600, {0, 1, 0});
  EXPECT_GT(server.Resident(0), 0.99);
}

TEST(MemoryFollowsUse, DenseAndSmallTablesKeepTheFullWeight) {
  PoolWeight dense;
  PoolWeight small;
  for (int second = 0; second < 200; ++second) {
    dense.Count(/*keys=*/10, /*fading=*/0.9);
    dense.Weigh({.records = 10, .demand = 10 << 20}, /*busiest_keys=*/1e9);
    small.Count(/*keys=*/0, /*fading=*/0.9);
    small.Weigh({.records = 100, .demand = 32 << 10}, /*busiest_keys=*/1e9);
  }
  EXPECT_EQ(dense.value(), PoolWeight::kFull);
  EXPECT_EQ(small.value(), PoolWeight::kFull);
}

void PrintFigures(const Figures& figures, int steps) {
  std::printf(
      "misses %.1f, rows a flushed run %.0f, merged over flushed %.2f, runs "
      "%.1f, stored %.2f, rows %.0f bytes\n",
      figures.misses / steps / kParts,
      figures.flushed_bytes / figures.flushes / kSimulatedRowBytes,
      figures.merged_bytes / figures.flushed_bytes, figures.runs / kParts,
      figures.run_bytes / kLiveBytes, figures.row_bytes);
}

// Each period rewrites the tables about one and a quarter times.
TEST(LongRun, RunsIndexesAndMissesDoNotGrow) {
  constexpr int kSteps = 800;
  SimulatedServer server(/*merge_bytes=*/4 << 20);
  server.Run(kSteps / 4);
  const Figures first = server.Run(kSteps / 4);  // few rows are outdated yet
  server.Run(kSteps);
  const auto limit = static_cast<double>(server.plan().limit);
  for (int period = 0; period < 4; ++period) {
    SCOPED_TRACE(period);
    const Figures now = server.Run(kSteps);
    PrintFigures(now, kSteps);
    EXPECT_LE(now.misses, 1.02 * 4 * first.misses);
    EXPECT_GE(now.row_bytes, 0.97 * first.row_bytes);
    EXPECT_GE(now.row_bytes, 0.4 * limit);
    EXPECT_LE(now.process_bytes, 0.85 * limit);
    EXPECT_LE(now.flushed_bytes, 1.1 * now.misses * kSimulatedRowBytes);
    EXPECT_GE(now.flushed_bytes, 120 * now.flushes * kSimulatedRowBytes);
    EXPECT_LE(now.merged_bytes, 2.3 * now.flushed_bytes);
    EXPECT_LE(now.runs, 9 * kParts);
    EXPECT_LE(now.run_bytes, 1.55 * kLiveBytes);
    EXPECT_EQ(now.debt, 0);
  }
}

TEST(LongRun, MergesSpreadEvenlyOverTheSteps) {
  SimulatedServer server(/*merge_bytes=*/4 << 20);
  server.Run(200);
  for (int period = 0; period < 16; ++period) {
    const Figures now = server.Run(100);
    EXPECT_LE(now.merged_bytes, 3.2 * now.flushed_bytes) << period;
  }
}

TEST(LongRun, ASlowDiskSlowsThePushesAndTakesNoMemoryFromRows) {
  SimulatedServer server(/*merge_bytes=*/200 << 10);
  server.Run(200);
  const Figures first = server.Run(200);
  server.Run(2000);
  const Figures last = server.Run(1000);
  PrintFigures(last, 1000);
  EXPECT_GT(last.debt, 0);
  EXPECT_LT(last.debt, 1);
  EXPECT_GE(last.row_bytes, 0.85 * first.row_bytes);
}

}  // namespace
}  // namespace paramo
