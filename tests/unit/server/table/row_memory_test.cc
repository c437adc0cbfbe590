#include "server/table/memory/row_memory.h"

#include <gtest/gtest.h>

#include <deque>
#include <random>

#include "tests/unit/server/table/table_test_util.h"

namespace paramo {
namespace {

TEST(RowMemory, LargeTablesShareWhatSmallOnesLeave) {
  RowMemory memory(1000);
  RowMemory::Account small(memory), large(memory);
  small.Set({.demand = 100});
  large.Set({.demand = 800, .overhead = 100});
  EXPECT_EQ(memory.share(), kUnlimited);
  {
    RowMemory::Account huge(memory);
    huge.Set({.demand = 9000, .overhead = 200});
    EXPECT_EQ(memory.share(), 300u);  // (1000 - 300 overhead - 100) / 2
    EXPECT_FALSE(memory.exhausted());
    huge.Set({.demand = 9000, .overhead = 651});
    EXPECT_TRUE(memory.exhausted());
  }
  EXPECT_EQ(memory.share(), kUnlimited);
  EXPECT_EQ(memory.used(), 100u);
}

TEST(RowMemory, OverheadAloneNeverOvercommitsIt) {
  RowMemory memory(1000);
  RowMemory::Account table(memory);
  table.Set({.rows = 375, .overhead = 5000});  // 875 of the overhead count
  EXPECT_FALSE(memory.overcommitted());
  table.Set({.rows = 376, .overhead = 5000});
  EXPECT_TRUE(memory.overcommitted());
}

TEST(HitCounts, FollowTheRecentLoad) {
  HitCounts counts;
  for (const int keys_per_read : {2, 10}) {
    for (int i = 0; i < 200'000; ++i) {
      counts.AddRead();
      counts.AddKeys(keys_per_read);
    }
    EXPECT_NEAR(1.0 * counts.keys() / counts.reads(), keys_per_read, 0.01);
  }
}

TEST(LoadGate, GrantsTicketsOfAnySizeInOrder) {
  LoadGate gate(/*limit_bytes=*/100);
  std::atomic<bool> signal = false;
  const auto enter = [&](uint64_t bytes) {
    return std::make_unique<LoadGate::Ticket>(gate, bytes, signal);
  };
  auto first = enter(99), huge = enter(5000), gone = enter(1);
  auto second = enter(100), third = enter(1);
  EXPECT_TRUE(first->granted() && huge->granted());
  gone.reset();
  first.reset();
  EXPECT_FALSE(signal || second->granted());
  huge.reset();
  EXPECT_TRUE(signal && second->granted());
  EXPECT_FALSE(third->granted());
  second.reset();
  EXPECT_TRUE(third->granted());
  third->Cover(100);
  EXPECT_FALSE(enter(1)->granted());
}

TEST(RowMemory, ATableReleasesMemoryToALaterOne) {
  constexpr uint64_t kCapacity = 8 << 20;
  RowMemory memory(kCapacity);
  TableShard first(MakeConfig(1024), 0), second(MakeConfig(1024), 1);
  for (TableShard* table : {&first, &second}) {
    for (Key key = 0; key < 3000; ++key) {  // 12 MB
      Apply(*table, {{key}, {std::vector<float>(1024, 1)}}, key + 1);
    }
    table->FlushSettled(/*stored=*/true, Collect(*table, 3000).size());
    table->FitBudget(/*shard_count=*/2, &memory);
  }
  EXPECT_GT(first.bytes(), kCapacity * 0.9);
  first.FitBudget(/*shard_count=*/2, &memory);
  EXPECT_LT(first.bytes(), kCapacity * 0.6);
  EXPECT_EQ(first.rows(), 3000u);
}

TEST(PoolBudget, IsUnlimitedOnlyWhileThePoolFitsItsShare) {
  constexpr uint64_t kCapacity = 1 << 20;
  constexpr uint64_t kCost = 64 + RowPool::kOverheadBytes;
  RowMemory memory(kCapacity);
  RowPool pool(/*record_bytes=*/60, /*stride=*/64);
  PoolBudget budget(pool);
  budget.Update(kUnlimited, &memory);
  EXPECT_EQ(budget.bytes(), kUnlimited);

  budget.Expect(kCapacity);
  budget.Update(kUnlimited, &memory);
  const uint64_t share = (kCapacity - memory.overhead()) / kCost * 64;
  EXPECT_NEAR(budget.slot_bytes(), share, kBlockUnitBytes);
  EXPECT_EQ(budget.slot_bytes() % kBlockUnitBytes, 0u);
  EXPECT_EQ(budget.bytes(), budget.slot_bytes() / 32 * 31);
  budget.Update(/*configured=*/640, &memory);
  EXPECT_EQ(budget.bytes(), 640u);
  EXPECT_EQ(memory.share(), kUnlimited);  // the pool asks only for its budget

  budget.Expect(0);
  budget.Update(kUnlimited, &memory);
  EXPECT_EQ(budget.bytes(), kUnlimited);
}

// The shares go from a fraction of a block to several blocks.
TEST(PoolBudget, SmallPoolsFillTheirBlocksAndTogetherTheCapacity) {
  constexpr size_t kPools = 200;
  for (const size_t stride : {48, 288, 1072, 8224}) {
    for (const uint64_t share_kib : {10, 24, 40, 120, 300}) {
      SCOPED_TRACE(testing::Message()
                   << stride << " B, " << share_kib << " KiB");
      RowMemory memory(kPools * share_kib << 10);
      std::deque<RowPool> pools;
      std::deque<PoolBudget> budgets;
      for (size_t i = 0; i < kPools; ++i) {
        budgets.emplace_back(pools.emplace_back(stride, stride));
        budgets.back().Update(kUnlimited, &memory);
        budgets.back().Expect(1'000'000);
      }
      memory.SetCapacity(memory.capacity() + 1);  // divides it again
      uint64_t blocks = 0;
      uint64_t slots = 0;
      for (size_t i = 0; i < kPools; ++i) {
        budgets[i].Update(kUnlimited, &memory);
        while (pools[i].slots() * stride < budgets[i].slot_bytes()) {
          pools[i].Allocate();
        }
        blocks += pools[i].arena().bytes();
        slots += pools[i].slots();
      }
      EXPECT_GE(slots * stride, 0.75 * blocks);
      EXPECT_LE(blocks, 1.2 * memory.capacity());
      if (stride > kBlockUnitBytes / 16) continue;
      EXPECT_GE(slots * stride, 0.97 * blocks);
      EXPECT_NEAR(blocks + slots * RowPool::kOverheadBytes + memory.overhead(),
                  memory.capacity(), 0.07 * memory.capacity());
    }
  }
}

TEST(PoolBudget, DeletedRowsGiveAllTheirMemoryToAPoolThatEvicts) {
  constexpr Key kRows = 40'000;
  RowMemory memory(8 << 20);
  RowPool emptied(48, 48), large(48, 48);
  PoolBudget emptied_budget(emptied), large_budget(large);
  const auto update = [&] {
    emptied_budget.Update(kUnlimited, &memory);
    large_budget.Update(kUnlimited, &memory);
  };
  update();
  for (Key key = 0; key < kRows; ++key) {
    const uint32_t row = emptied.Allocate();
    emptied.Header(row) = {key, 1, 0, 1, 0, 0};
    emptied.Link(row);
  }
  emptied_budget.NoteChange(kRows);
  large_budget.Expect(1'000'000);
  update();
  RowPins::Set pins = emptied.NewPins();
  const size_t full_bytes = emptied.bytes();
  ASSERT_LT(large_budget.slot_bytes(), 5U << 20);

  const uint64_t generation = memory.generation();
  for (Key key = 0; key < kRows - 100; ++key) emptied.Remove(emptied.Find(key));
  emptied_budget.NoteChange(kRows);
  EXPECT_NE(memory.generation(), generation);
  update();
  emptied_budget.NoteChange(emptied.Shrink(emptied_budget.slot_bytes(), kRows,
                                           [](uint32_t, uint32_t) {}));
  update();
  EXPECT_LT(emptied.bytes(), full_bytes / 20);
  EXPECT_EQ(emptied_budget.bytes(), kUnlimited);
  EXPECT_GT(large_budget.slot_bytes(), 6U << 20);
  for (Key key = kRows - 100; key < kRows; ++key) {
    EXPECT_NE(emptied.Find(key), kNoRow);
  }
}

TEST(PoolBudget, ATableIsCountedAsLongAsItExists) {
  RowMemory memory(64 << 20);
  {
    TableShard table(MakeConfig(1024), 0);
    table.UpdateBudget(/*shard_count=*/1, &memory);
    EXPECT_EQ(memory.used(), 0u);
    for (Key key = 0; key < 1000; ++key) {
      Apply(table, {{key}, {std::vector<float>(1024, 1)}}, key + 1);
    }
    EXPECT_NEAR(memory.used(), table.bytes(), 2 * kBlockUnitBytes);
  }
  EXPECT_EQ(memory.used(), 0u);
}

// Runs random operations on a table that shrinks and on one that never evicts.
class ShrinkTest : public testing::TestWithParam<int> {
 protected:
  static constexpr uint32_t kDim = 256;

  void Push(Key key) {
    if (table_.Find(key) == nullptr && store_.contains(key)) {
      ASSERT_TRUE(table_.FetchBack(store_.at(key)).ok());
    }
    const TestPush push = {{key}, {std::vector<float>(kDim, 1)}};
    changed_[key] = ++lsn_;
    Apply(table_, push, lsn_);
    Apply(twin_, push, lsn_);
  }

  // A finished sweep has stored every change made before it began.
  void Sweep(size_t rows) {
    table_.FlushSettled(/*stored=*/true, unsettled_);
    if (table_.SweepDone()) {
      for (const auto& [key, lsn] : due_) ASSERT_GE(stored_[key], lsn);
      due_ = changed_;
      table_.BeginSweep();
    }
    unsettled_ = table_.CollectDirty(rows, [&](absl::string_view record) {
      RowHeader header;
      std::memcpy(&header, record.data(), sizeof(header));
      store_[header.key].assign(record.begin(), record.end());
      stored_[header.key] = header.lsn;
    });
  }

  size_t unsettled_ = 0;  // records of the last Sweep
  TableShard table_{MakeConfig(kDim), 0};
  TableShard twin_{MakeConfig(kDim), 0};
  std::map<Key, std::string> store_;
  std::map<Key, Lsn> changed_, due_, stored_;
  Lsn lsn_ = 0;
};
INSTANTIATE_TEST_SUITE_P(Seeds, ShrinkTest, testing::Range(0, 8));

TEST_P(ShrinkTest, PreservesRowsSweepsPinsAndChecksums) {
  std::mt19937 random(GetParam());
  size_t released = 0;
  for (int step = 0; step < 400; ++step) {
    for (size_t i = random() % 30; i > 0; --i) Push(random() % 300);
    const Key pinned = random() % 300;
    std::vector<Key> missing, cold;
    const RowPins pins = table_.Pin({pinned}, missing, cold);
    const RowPool& pool = table_.pool(TableShard::Part::kRows);
    const uint32_t number = pool.Find(pinned);
    Sweep(random() % 40);
    table_.Evict(0, random() % 40);
    released += table_.Shrink(0, random() % 100);
    ASSERT_EQ(pool.Find(pinned), number);
    const uint64_t sum = twin_.Checksum();
    ASSERT_EQ(table_.Checksum(), sum);
    ASSERT_EQ(table_.RollingChecksum(random() % 2).value_or(sum), sum);
  }
  EXPECT_GT(released, 100u);
}

}  // namespace
}  // namespace paramo
