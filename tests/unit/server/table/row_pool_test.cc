// The numbered invariants of RowPool, and what Shrink may move.
#include "server/table/row_pool.h"

#include <gtest/gtest.h>

#include <span>
#include <vector>

namespace paramo {
namespace {

class RowPoolTest : public testing::Test {
 protected:
  uint32_t Add(Key key) {
    const uint32_t row = pool_.Allocate();
    pool_.Header(row) = {key, 1, 0, 1, 0, 0};
    pool_.Link(row);
    return row;
  }
  std::vector<Key> Evict(size_t count, const ProtectedKeys* kept = nullptr) {
    std::vector<Key> keys;
    const auto note = [&](uint32_t row) {
      keys.push_back(pool_.Header(row).key);
    };
    pool_.Evict(count, note, kept);
    return keys;
  }
  size_t Shrink() {
    return pool_.Shrink(0, SIZE_MAX, [](uint32_t, uint32_t) {});
  }

  RowPool pool_{sizeof(RowHeader), sizeof(RowHeader)};
};

// Lists of these sizes begin and end at all kinds of places in a batch.
TEST_F(RowPoolTest, AFinderSearchesOnlyForUnknownRowsAndReportsAll) {
  std::vector<Key> keys;
  std::vector<uint32_t> rows, known;
  for (Key key = 0; key < 600; ++key) {
    keys.push_back(key);
    rows.push_back(key % 5 == 0 ? kNoRow : Add(key));
    known.push_back(key % 2 == 0 ? rows.back() : kNoRow);
  }
  std::vector<uint32_t> found(keys.size());
  std::vector<RowLookup> lookups;
  size_t first = 0;
  for (const size_t size : {0, 128, 1, 0, 300, 83, 88, 0}) {
    lookups.push_back({.pool = &pool_,
                       .keys = std::span(keys).subspan(first, size),
                       .known = known.data() + first,
                       .found = found.data() + first});
    first += size;
  }
  const uint64_t before = pool_.index().probes();
  RowFinder finder(lookups);
  for (const uint32_t row : rows) ASSERT_EQ(finder.Next(), row);
  EXPECT_EQ(found, rows);
  // 300 odd keys and 60 even ones without a row, and a few with equal tags.
  EXPECT_NEAR(pool_.index().probes() - before, 380, 20);
}

// Invariant 1.
TEST_F(RowPoolTest, ARecordMayBeDirtyAndInFlushAtOnce) {
  const uint32_t row = Add(5);
  pool_.SetDirty(row);
  pool_.StartFlush(row);
  EXPECT_EQ(pool_.dirty(), 0u);
  pool_.SetDirty(row);
  EXPECT_EQ(pool_.in_flush(), 1u);
  pool_.EndFlush(row, /*stored=*/true);
  EXPECT_EQ(pool_.dirty(), 1u);
  EXPECT_EQ(pool_.in_flush(), 0u);
}

// Invariant 2.
TEST_F(RowPoolTest, TheNumberOfARecordInFlushIsNotReused) {
  const uint32_t row = Add(5);
  pool_.StartFlush(row);
  pool_.Remove(row);
  EXPECT_EQ(pool_.Find(5), kNoRow);
  EXPECT_NE(Add(5), row);
  pool_.EndFlush(row, /*stored=*/false);
  EXPECT_EQ(pool_.dirty(), 0u);
  EXPECT_EQ(Add(6), row);
}

// Invariant 3.
TEST_F(RowPoolTest, ShrinkDoesNotHideARecordFromTheSweep) {
  for (Key key = 0; key < 130; ++key) Add(key);
  pool_.SetDirty(64);
  pool_.SetDirty(129);
  pool_.BeginSweep();
  size_t looks = SIZE_MAX;
  EXPECT_EQ(pool_.NextToSweep(looks), 64u);
  pool_.Remove(0);
  EXPECT_EQ(Shrink(), 0u);
  EXPECT_EQ(pool_.NextToSweep(looks), 129u);
  EXPECT_TRUE(pool_.SweepDone());
  EXPECT_EQ(Shrink(), 1u);
  EXPECT_EQ(pool_.Find(129), 0u);
  EXPECT_TRUE(pool_.IsDirty(0));
}

// Each turn of the hand spends credit, so the next eviction shows the turns.
TEST_F(RowPoolTest, EvictStopsAfterOneTurnIfNoRecordIsEvictable) {
  for (Key key = 0; key < 2; ++key) pool_.CountUse(Add(key), RowUse::kRead);
  RowPins::Set pins = pool_.NewPins();
  pins.Add(0);
  ProtectedKeys kept;
  kept.Add(1);
  EXPECT_EQ(Evict(2, &kept), std::vector<Key>{});
  pins.Release();
  Add(2);
  Add(3);
  EXPECT_EQ(Evict(2), (std::vector<Key>{2, 3}));
  Add(4);  // the hand passes the keys 0 and 1 before it reaches this key
  EXPECT_EQ(Evict(1), std::vector<Key>{4});
}

TEST_F(RowPoolTest, EvictSpendsAllCreditOfTheOnlyEvictableRecord) {
  for (Key key = 0; key < 4; ++key) Add(key);
  for (int use = 0; use < 20; ++use) pool_.CountUse(3, RowUse::kRead);
  RowPins::Set pins = pool_.NewPins();
  pins.Add(0);
  pool_.SetDirty(1);
  pool_.StartFlush(2);
  EXPECT_EQ(Evict(4), std::vector<Key>{3});
}

TEST_F(RowPoolTest, APulledRecordStaysUntilItsUpdate) {
  pool_.SetBudget(/*records=*/8, /*slots=*/0);
  for (Key key = 0; key < 8; ++key) pool_.SetDirty(Add(key));
  const uint32_t pulled = Add(8);
  pool_.CountUse(pulled, RowUse::kRead);
  for (int turn = 0; turn < 5; ++turn) EXPECT_EQ(Evict(1), std::vector<Key>{});
  pool_.CountUse(pulled, RowUse::kUpdate);
  EXPECT_EQ(Evict(1), std::vector<Key>{8});
}

TEST_F(RowPoolTest, PullsWithoutUpdatesKeepAtMostHalfOfTheBudget) {
  pool_.SetBudget(/*records=*/40, /*slots=*/0);
  for (Key key = 0; key < 100; ++key) {
    pool_.CountUse(Add(key), RowUse::kRead);
    ASSERT_LE(pool_.awaited(), 20u);
    ASSERT_GE(pool_.awaited(), std::min<size_t>(key, 10));
  }
  for (const Key key : Evict(80)) EXPECT_LT(key, 80u);
  pool_.SetBudget(/*records=*/4, /*slots=*/0);
  EXPECT_LE(pool_.awaited(), 2u);
}

TEST_F(RowPoolTest, ShrinkStopsAtAPinnedRecord) {
  for (Key key = 0; key < 4; ++key) Add(key);
  RowPins::Set pins = pool_.NewPins();
  pins.Add(2);
  pool_.Remove(0);
  pool_.Remove(1);
  EXPECT_EQ(Shrink(), 1u);
  EXPECT_EQ(pool_.Find(2), 2u);
  pins.Release();
  EXPECT_EQ(Shrink(), 1u);
  EXPECT_EQ(pool_.slots(), 2u);
}

TEST(ZeroedArray, KeepsItsElementsAndAddsZerosAsItGrows) {
  ZeroedArray<uint64_t> array;
  constexpr uint64_t kCount = 400'000;  // several mappings
  uint64_t wrong = 0;
  for (uint64_t i = 0; i < kCount; ++i) {
    array.Cover(i + 1);
    wrong |= std::exchange(array[i], ~i);
  }
  for (uint64_t i = 0; i < kCount; ++i) wrong |= array[i] ^ ~i;
  EXPECT_EQ(wrong, 0U);
}

}  // namespace
}  // namespace paramo
