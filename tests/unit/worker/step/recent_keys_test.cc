// Which keys count as frequent, and how many keys a worker remembers.
#include "worker/step/recent_keys.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cstdint>
#include <numeric>
#include <vector>

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using KeyList = std::vector<uint64_t>;

void AddBatches(RecentKeys& recent, int batches, const KeyList& keys) {
  for (int i = 0; i < batches; ++i) recent.Add(keys);
}

TEST(RecentKeysTest, AKeyIsFrequentInMoreBatchesThanTheRootOfTheWorkers) {
  RecentKeys recent(16);
  AddBatches(recent, 11, {});
  AddBatches(recent, 1, {5});
  AddBatches(recent, 3, {4, 5});
  // Each key is the number of the 16 batches that have it.
  const RecentKeys::Classes& classes = recent.Add(KeyList{4, 5, 1});
  EXPECT_THAT(classes.frequent, ElementsAre(1));
  EXPECT_THAT(classes.rare, ElementsAre(0, 2));
}

TEST(RecentKeysTest, AKeyBecomesRareWhenItsBatchesAreOld) {
  RecentKeys recent(4);
  AddBatches(recent, 4, {7});
  AddBatches(recent, 1, {});
  EXPECT_THAT(recent.Add(KeyList{7}).rare, IsEmpty());  // in three of four
  AddBatches(recent, 1, {});
  EXPECT_THAT(recent.Add(KeyList{7}).rare, ElementsAre(0));  // in two
}

// One batch of three stands for 5.3 of 16, and one of four for 4.
TEST(RecentKeysTest, ANewWorkerFindsNoKeyRare) {
  RecentKeys recent(16);
  for (const uint64_t key : {1, 2, 3}) {
    EXPECT_THAT(recent.Add(KeyList{key}).rare, IsEmpty());
  }
  EXPECT_THAT(recent.Add(KeyList{4}).rare, ElementsAre(0));
}

TEST(RecentKeysTest, RemembersOneGlobalBatch) {
  RecentKeys recent(8);
  KeyList keys(10);
  for (uint64_t first = 0; first < 1000; first += keys.size()) {
    std::iota(keys.begin(), keys.end(), first);
    recent.Add(keys);
  }
  EXPECT_EQ(recent.size(), 8 * keys.size());
}

}  // namespace
}  // namespace paramo
