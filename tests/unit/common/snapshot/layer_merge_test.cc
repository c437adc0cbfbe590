// version_chain_test.py checks the contents of merged layers.
#include "common/snapshot/layer_merge.h"

#include <cmath>
#include <numeric>
#include <vector>

#include "gtest/gtest.h"

namespace paramo {
namespace {

TEST(LayerMergeTest, LeavesTheFirstLayerAndLargeIncrements) {
  EXPECT_EQ(ChooseLayersToMerge(std::vector<uint64_t>{1, 5, 5}).value().begin,
            1);
  EXPECT_EQ(ChooseLayersToMerge(std::vector<uint64_t>{1000, 16, 5, 5, 5})
                .value()
                .begin,
            2);
  EXPECT_EQ(ChooseLayersToMerge(std::vector<uint64_t>{1000, 15, 5, 5, 5})
                .value()
                .begin,
            1);
  EXPECT_FALSE(
      ChooseLayersToMerge(std::vector<uint64_t>{1000, 4, 2, 1}).has_value());
}

TEST(LayerMergeTest, StaysWithinTheRecordLimit) {
  constexpr uint64_t kHalf = kMergedRecordsMax / 2;
  EXPECT_EQ(ChooseLayersToMerge(std::vector<uint64_t>{1, 1, kHalf, kHalf})
                .value()
                .begin,
            2);
  EXPECT_FALSE(
      ChooseLayersToMerge(std::vector<uint64_t>{1, 1, kHalf, kHalf + 1})
          .has_value());
}

// No key repeats, which is the worst case.
TEST(LayerMergeTest, RewritesARecordALogarithmicNumberOfTimes) {
  constexpr int kSnapshots = 100'000;
  std::vector<uint64_t> layers = {1'000'000'000};
  uint64_t changed = 0;
  uint64_t rewritten = 0;
  for (int snapshot = 0; snapshot < kSnapshots; ++snapshot) {
    if (layers.size() == 32) {
      const int begin = ChooseLayersToMerge(layers).value().begin;
      layers[begin] = std::reduce(layers.begin() + begin, layers.end());
      layers.resize(begin + 1);
      rewritten += layers.back();
    }
    layers.push_back(snapshot % 1000 == 0 ? 10'000 : 1 + snapshot % 7);
    changed += layers.back();
  }
  EXPECT_LT(rewritten, changed * std::log2(kSnapshots) / 2);
}

}  // namespace
}  // namespace paramo
