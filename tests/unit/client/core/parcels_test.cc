#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <numeric>

#include "tests/unit/client/core/calls.h"

namespace paramo::client {
namespace {

using ::testing::ElementsAre;

class BundlesTest : public ::testing::Test {
 protected:
  BundlesTest() { std::iota(keys_.begin(), keys_.end(), 0); }

  Part& Push(uint32_t table, uint32_t shards = 1,
             Durability durability = Durability::kLogged) {
    auto handle = std::make_shared<TableHandle>(*MakeHandle(table, 1));
    handle->info.spec.durability = durability;
    return call_.parts.emplace_back(PushOf(handle, keys_, values_, shards));
  }
  void Pull(uint32_t table, uint32_t shards = 1) {
    call_.parts.push_back(PullOf(MakeHandle(table, 1), keys_, values_, shards));
  }
  // The parts in each parcel.
  std::vector<std::vector<uint32_t>> Parcels() {
    MakeParcels({}, call_);
    std::vector<std::vector<uint32_t>> parts;
    for (const Parcel& parcel : call_.parcels) {
      parts.emplace_back();
      for (const Slice& slice : call_.SlicesOf(parcel)) {
        parts.back().push_back(slice.part);
      }
    }
    return parts;
  }

  std::vector<uint64_t> keys_ = std::vector<uint64_t>(1000);
  std::vector<float> values_ = std::vector<float>(1000);
  Call call_;
};

TEST_F(BundlesTest, TwoHundredTablesTakeOnePushAndOnePullPerShard) {
  for (uint32_t table = 1; table <= 200; ++table) Push(table, 64);
  for (uint32_t table = 1; table <= 200; ++table) Pull(table, 64);
  MakeParcels({.shard_count = 64, .end_of_clock = true}, call_);
  ASSERT_EQ(call_.parcels.size(), 128U);
  size_t keys = 0;
  for (size_t i = 0; i < 128; ++i) {
    const Parcel& parcel = call_.parcels[i];
    EXPECT_EQ(parcel.shard, i / 2);
    EXPECT_EQ(parcel.is_pull, i % 2 == 1);
    EXPECT_EQ(parcel.end_of_clock, i % 2 == 0);
    for (const Slice& slice : call_.SlicesOf(parcel)) {
      keys += slice.end - slice.begin;
    }
  }
  EXPECT_EQ(keys, 400 * keys_.size());
}

TEST_F(BundlesTest, ASectionNeedsAtMost16MiBOfRowsOnItsServer) {
  auto handle = std::make_shared<TableHandle>(*MakeHandle(1, 1));
  handle->stored_row_bytes = 64 << 10;  // 256 of the 1,000 rows
  call_.parts.push_back(PushOf(handle, keys_, values_, 1));
  ASSERT_EQ(Parcels().size(), 4U);
  EXPECT_EQ(call_.parcels[0].end, 256U);
}

TEST_F(BundlesTest, EachDurabilityHasItsOwn) {
  Push(1, 1, Durability::kSynced);
  Push(2);
  Push(3, 1, Durability::kSynced);
  Push(4);
  EXPECT_THAT(Parcels(), ::testing::UnorderedElementsAre(ElementsAre(1, 3),
                                                         ElementsAre(0, 2)));
}

TEST_F(BundlesTest, ATableThatIsPushedAgainStartsTheNext) {
  for (const uint32_t table : {1, 2, 1, 3, 2}) Push(table);
  EXPECT_THAT(Parcels(), ElementsAre(ElementsAre(0, 1), ElementsAre(2, 3, 4)));
}

TEST_F(BundlesTest, AnEditTravelsAloneAndInOrder) {
  Push(1);
  Push(2);
  Push(1).form = wire::Form(wire::Form::kAssign);
  Push(1);
  EXPECT_THAT(Parcels(),
              ElementsAre(ElementsAre(0, 1), ElementsAre(2), ElementsAre(3)));
}

TEST_F(BundlesTest, APushNamesTheTensorsThatAreOnlyPulled) {
  Push(1);
  for (const uint32_t tensor : {2, 1, 3}) {
    Pull(tensor);
    call_.parts.back().keys = {};
  }
  EXPECT_THAT(Parcels(), ElementsAre(ElementsAre(0), ElementsAre(2, 1, 3)));
  EXPECT_EQ(call_.parcels[0].returned_only, 2U);
  EXPECT_TRUE(call_.parcels[0].is_bundle());
}

TEST_F(BundlesTest, HaveAtMostTheLimitOfParts) {
  keys_.resize(1);
  for (uint32_t table = 1; table <= kBundlePartsMax + 2; ++table) Push(table);
  EXPECT_THAT(Parcels(), ElementsAre(::testing::SizeIs(kBundlePartsMax),
                                     ::testing::SizeIs(2)));
}

}  // namespace
}  // namespace paramo::client
