#include "client/core/calls/split.h"

#include <gtest/gtest.h>

#include <map>
#include <numeric>
#include <vector>

#include "client/core/calls/call.h"
#include "common/base/random.h"
#include "common/routing/routing.h"
#include "tests/unit/client/core/calls.h"

namespace paramo::client {
namespace {

// shard -> key -> positions in order: what a Split must say, said naively.
using Naive = std::map<ShardId, std::map<uint64_t, std::vector<uint32_t>>>;

Naive NaiveSplit(TableId table, const std::vector<uint64_t>& keys,
                 uint32_t shards) {
  Naive naive;
  for (uint32_t i = 0; i < keys.size(); ++i) {
    naive[ShardOf(table, keys[i], shards)][keys[i]].push_back(i);
  }
  return naive;
}

Naive ToNaive(const Split& split, const std::vector<uint64_t>& keys) {
  Naive naive;
  uint32_t next = 0;
  for (const ShardRun& run : split.runs) {
    EXPECT_EQ(run.begin, next);
    EXPECT_LT(run.begin, run.end);
    EXPECT_EQ(naive.count(run.shard), 0u);
    next = run.end;
    for (uint32_t u = run.begin; u < run.end; ++u) {
      auto positions = split.Positions(u);
      EXPECT_EQ(positions[0], split.First(u));
      if (u > run.begin) {
        EXPECT_LT(keys[split.First(u - 1)], keys[positions[0]]);
      }
      auto& list = naive[run.shard][keys[positions[0]]];
      EXPECT_TRUE(list.empty()) << "key sent twice";
      for (uint32_t position : positions) {
        EXPECT_EQ(keys[position], keys[positions[0]]);
        list.push_back(position);
      }
    }
  }
  return naive;
}

TEST(Split, EqualsTheNaiveMapOnRandomKeys) {
  BitGen gen(21);
  for (int round = 0; round < 300; ++round) {
    const uint32_t shards = 1u << gen.Below(8);
    // Small ranges make duplicates, large ones make none.
    const uint64_t range = 1 + gen.Below(round % 2 == 0 ? 40 : 1u << 30);
    // Some differ in their highest bits and otherwise in the lowest alone.
    const int high = round % 5 == 0 ? 60 : 0;
    std::vector<uint64_t> keys(gen.Below(200));
    for (uint64_t& key : keys) {
      key = gen.Below(range) | gen.Below(4) << high;
    }
    if (round % 3 == 0) std::sort(keys.begin(), keys.end());
    const Split split = SplitKeys(5, keys, shards);
    EXPECT_EQ(ToNaive(split, keys), NaiveSplit(5, keys, shards))
        << "round " << round;
  }
}

// Hashes need only their highest bits sorted. Keys that share those bits, or
// that differ in bits far apart, must come out in the same order.
TEST(Split, EqualsTheNaiveMapOnWideKeys) {
  BitGen gen(22);
  for (const uint32_t shards : {1, 64}) {
    for (const uint64_t mask : {~uint64_t{0}, uint64_t{0xc00000ffffffffff},
                                uint64_t{0xf00000f00000ffff}}) {
      std::vector<uint64_t> keys(6000);
      for (uint64_t& key : keys) key = Mix64(gen.Below(4000)) & mask;
      EXPECT_EQ(ToNaive(SplitKeys(5, keys, shards), keys),
                NaiveSplit(5, keys, shards))
          << shards << " shards, mask " << mask;
    }
  }
}

TEST(Split, SendsKeysOfAShardInAscendingOrder) {
  const std::vector<uint64_t> keys = {9, 4, 7, 1, ~uint64_t{0}, 0};
  const Split split = SplitKeys(1, keys, 1);
  EXPECT_EQ(split.order, (decltype(split.order){5, 3, 1, 2, 0, 4}));
  EXPECT_TRUE(split.starts.empty());
}

TEST(Split, KeepsDuplicatesInTheOrderGiven) {
  const std::vector<uint64_t> keys = {9, 4, 9, 7};
  const Split split = SplitKeys(1, keys, 1);
  EXPECT_EQ(split.order, (decltype(split.order){1, 3, 0, 2}));
  EXPECT_EQ(split.starts, (decltype(split.starts){0, 1, 2, 4}));
  ASSERT_EQ(split.runs.size(), 1u);
  EXPECT_EQ(split.runs[0].end, 3u);
}

TEST(Split, OfNothingIsEmpty) {
  const Split split = SplitKeys(1, {}, 64);
  EXPECT_TRUE(split.runs.empty());
  EXPECT_TRUE(split.order.empty());
}

TEST(Split, OfBlocksEqualsThatOfTheirNumbers) {
  std::vector<uint64_t> keys(777);
  std::iota(keys.begin(), keys.end(), uint64_t{0});
  const Split blocks = SplitBlocks(3, 777, 64);
  EXPECT_EQ(ToNaive(blocks, keys), NaiveSplit(3, keys, 64));
  EXPECT_EQ(blocks.order, SplitKeys(3, keys, 64).order);
}

TEST(Parcels, AreCutAtTheRequestTarget) {
  // 16 KiB rows: 255 and a bit fit into 4 MiB.
  const auto handle = MakeHandle(1, 4096);
  std::vector<uint64_t> keys(600);
  std::iota(keys.begin(), keys.end(), uint64_t{0});
  const std::vector<float> grads(600 * 4096);
  Call call;
  call.parts = {PushOf(handle, keys, grads, 1)};
  MakeParcels({}, call);
  const std::vector<Parcel>& parcels = call.parcels;
  ASSERT_EQ(parcels.size(), 3u);
  uint32_t next = 0;
  for (const Parcel& parcel : parcels) {
    EXPECT_EQ(parcel.begin, next);
    EXPECT_LE((parcel.end - parcel.begin) * (8 + 4 * 4096),
              kRequestBytesTarget);
    next = parcel.end;
  }
  EXPECT_EQ(next, 600u);
}

TEST(Parcels, EndTheClockOncePerShardOnTheLastPush) {
  const uint32_t shards = 8;
  const std::vector<uint64_t> keys = {1, 2, 3};
  const std::vector<float> grads(3);
  Call call;
  call.parts = {PushOf(MakeHandle(1, 1), keys, grads, shards),
                PushOf(MakeHandle(2, 1), keys, grads, shards)};
  MakeParcels({.shard_count = shards, .end_of_clock = true}, call);
  const std::vector<Parcel>& parcels = call.parcels;
  std::vector<int> marks(shards, 0);
  std::vector<bool> ended(shards, false);
  for (const Parcel& parcel : parcels) {
    EXPECT_FALSE(ended[parcel.shard]) << "a push after the end of its clock";
    marks[parcel.shard] += parcel.end_of_clock;
    if (parcel.end_of_clock) ended[parcel.shard] = true;
    if (parcel.part == Parcel::kNoPart) {
      EXPECT_EQ(parcel.begin, parcel.end);
    }
  }
  EXPECT_EQ(marks, std::vector<int>(shards, 1));
}

}  // namespace
}  // namespace paramo::client
