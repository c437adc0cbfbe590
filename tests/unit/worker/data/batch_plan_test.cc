#include "worker/data/shares/batch_plan.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <map>
#include <numeric>

namespace paramo {
namespace {

using ::testing::ElementsAre;

// Example i is the single feature i with label i % 10.
class Numbers final : public Dataset {
 public:
  explicit Numbers(size_t examples) : examples_(examples) {}
  size_t examples() const override { return examples_; }
  size_t features() const override { return 1; }
  size_t classes() const override { return 10; }
  absl::Status Read(absl::Span<const uint32_t> indices,
                    absl::Span<float> features,
                    absl::Span<int32_t> labels) const override {
    for (size_t i = 0; i < indices.size(); ++i) {
      features[i] = static_cast<float>(indices[i]);
      labels[i] = static_cast<int32_t>(indices[i] % 10);
    }
    return absl::OkStatus();
  }

 private:
  const size_t examples_;
};

BatchPlan Plan() {
  BatchPlan plan;
  plan.seed = 7;
  plan.examples = 103;  // 11 batches, the last of 3 examples
  plan.batch_examples = 10;
  plan.batches_per_data_shard = 4;  // 4 + 4 + 3 batches
  plan.epochs = 2;
  return plan;
}

TEST(EpochOrder, IsAPermutation) {
  std::vector<uint32_t> order = EpochOrder(1, 0, 1000);
  std::vector<uint32_t> sorted = order;
  std::sort(sorted.begin(), sorted.end());
  std::vector<uint32_t> all(1000);
  std::iota(all.begin(), all.end(), 0u);
  EXPECT_EQ(sorted, all);
  EXPECT_NE(order, all);
}

TEST(EpochOrder, IsFixedForEver) {
  // From an independent script; a change makes recorded runs unrepeatable.
  EXPECT_THAT(EpochOrder(1, 0, 8), ElementsAre(0, 3, 7, 1, 4, 2, 6, 5));
}

TEST(EpochOrder, DiffersBySeedAndByEpoch) {
  EXPECT_NE(EpochOrder(1, 0, 100), EpochOrder(2, 0, 100));
  EXPECT_NE(EpochOrder(1, 0, 100), EpochOrder(1, 1, 100));
  EXPECT_NE(EpochOrder(1, 2, 100), EpochOrder(2, 1, 100));
}

TEST(EpochOrder, EveryPlaceIsEquallyLikely) {
  // Where example 0 lands among 4 places in 4,000 epochs: 1,000 each, standard
  // deviation 27; 5 of them either way.
  std::vector<int> seen(4);
  for (uint64_t epoch = 0; epoch < 4000; ++epoch) {
    std::vector<uint32_t> order = EpochOrder(3, epoch, 4);
    ++seen[std::find(order.begin(), order.end(), 0u) - order.begin()];
  }
  for (int count : seen) EXPECT_NEAR(count, 1000, 137);
}

TEST(BatchPlan, LastBatchAndLastDataShardAreShorter) {
  const BatchPlan plan = Plan();
  EXPECT_EQ(plan.batches_per_epoch(), 11u);
  EXPECT_EQ(plan.data_shards_per_epoch(), 3u);
  EXPECT_EQ(plan.data_shards(), 6u);
  EXPECT_EQ(plan.BatchesIn(0), 4u);
  EXPECT_EQ(plan.BatchesIn(2), 3u);
  EXPECT_EQ(plan.BatchesIn(5), 3u);
  EXPECT_EQ(plan.EpochOf(2), 0u);
  EXPECT_EQ(plan.EpochOf(3), 1u);
  EXPECT_EQ(plan.RangeOf({2, 2}).begin, 100u);
  EXPECT_EQ(plan.RangeOf({2, 2}).size, 3u);
  EXPECT_EQ(plan.RangeOf({4, 1}).begin, 50u);  // as data shard 1
}

TEST(BatchReader, ReadsEveryExampleOncePerEpoch) {
  const BatchPlan plan = Plan();
  Numbers numbers(plan.examples);
  BatchReader reader(numbers, plan);
  std::map<float, int> seen;
  Batch batch;
  for (uint64_t shard = 0; shard < plan.data_shards(); ++shard) {
    for (uint32_t b = 0; b < plan.BatchesIn(shard); ++b) {
      ASSERT_TRUE(reader.Read({shard, b}, batch).ok());
      ASSERT_EQ(batch.features.size(), batch.size);
      for (float feature : batch.features) ++seen[feature];
    }
  }
  EXPECT_EQ(seen.size(), plan.examples);
  for (auto& [example, times] : seen) EXPECT_EQ(times, 2) << example;
}

TEST(BatchReader, ABatchIsTheSameInAnyOrderOfReading) {
  const BatchPlan plan = Plan();
  Numbers numbers(plan.examples);
  BatchReader forward(numbers, plan);
  BatchReader back(numbers, plan);
  Batch first, again;
  ASSERT_TRUE(forward.Read({1, 3}, first).ok());
  ASSERT_TRUE(back.Read({4, 0}, again).ok());  // of the next epoch
  ASSERT_TRUE(back.Read({1, 3}, again).ok());
  EXPECT_EQ(first.features, again.features);
  EXPECT_EQ(first.labels, again.labels);
}

}  // namespace
}  // namespace paramo
