#include "paramo/tensor_blocks.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <numeric>

#include "common/routing/routing.h"

namespace paramo {
namespace {

TableSpec AdamTensor(uint64_t elements) {
  TableSpec spec;
  spec.shape = {elements};
  spec.rule.name = "adam";
  return spec;
}

// The values of the MLP [784, 256, 128, 10] on the busiest of 16 servers with
// 64 shards, over the mean. Its tensors have the ids from `table` on.
double ComputeBusiestShare(TableId table) {
  std::array<double, 16> values = {};
  for (uint64_t elements : {784 * 256, 256, 256 * 128, 128, 128 * 10, 10}) {
    const uint32_t dim = DeriveTensorDim(AdamTensor(elements), 64);
    for (Key block = 0; block * dim < elements; ++block) {
      values[ShardOf(table, block, 64) % values.size()] += dim;
    }
    ++table;
  }
  return std::ranges::max(values) * values.size() /
         std::accumulate(values.begin(), values.end(), 0.0);
}

TEST(TensorBlocks, FollowTheSizeAndTheShards) {
  EXPECT_EQ(DeriveTensorDim(AdamTensor(1 << 20), 64), 1024u);  // 64 x 16 blocks
  EXPECT_EQ(DeriveTensorDim(AdamTensor((1 << 20) - 1), 64), 512u);
  EXPECT_EQ(DeriveTensorDim(AdamTensor(1 << 20), 1), 4096u);
  EXPECT_EQ(DeriveTensorDim(AdamTensor(1 << 20), 4096), 128u);
  EXPECT_EQ(DeriveTensorDim(AdamTensor(10), 64), 10u);
}

TEST(TensorBlocks, KeepTheDefaultIfUpdatesDependOnThem) {
  TableSpec spec = AdamTensor(10000);
  spec.clipping.norm = 1;
  EXPECT_EQ(DeriveTensorDim(spec, 64), 4096u);
  spec.clipping.norm = 0;
  for (const char* rule : {"rowwise_adagrad", "partial_rowwise_adam"}) {
    spec.rule.name = rule;
    EXPECT_EQ(DeriveTensorDim(spec, 64), 4096u) << rule;
  }
}

TEST(TensorBlocks, LoadSixteenServersEvenly) {
  EXPECT_LE(ComputeBusiestShare(1), 1.3);
  int uneven = 0;
  for (TableId first = 1; first <= 1000; ++first) {
    uneven += ComputeBusiestShare(first) > 1.3;
  }
  EXPECT_LE(uneven, 30);  // the hash decides
}

}  // namespace
}  // namespace paramo
