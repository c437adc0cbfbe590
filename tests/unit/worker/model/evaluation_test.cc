#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cmath>

#include "common/features/feature_scaler.h"
#include "common/model/unseen_values.h"
#include "worker/model/metrics.h"

namespace paramo {
namespace {

TEST(MetricsTest, WeightsCountAsRepeatedExamples) {
  Batch batch;
  batch.size = 4;
  batch.labels = {1, 0, 0, 1};
  batch.weights = {2, 1, 3, 0};
  Metrics metrics(/*regression=*/false);
  metrics.Add(batch, {0, -1, 0, -5});
  // The positive beats a weight of 1 and ties with 3: (1 + 3 / 2) / 4.
  EXPECT_DOUBLE_EQ(metrics.Finish().metric, 0.625);
}

TEST(MetricsTest, ARegressionHasAWeightedRmse) {
  Batch batch;
  batch.size = 2;
  batch.targets = {1, 5};
  batch.weights = {3, 1};
  Metrics metrics(/*regression=*/true);
  metrics.Add(batch, {2, 2});
  const Evaluation result = metrics.Finish();
  EXPECT_DOUBLE_EQ(result.metric, std::sqrt((3 * 1 + 1 * 9) / 4.0));
  EXPECT_EQ(result.FormatFigures(" "), " mean_score 2.0000 mean_label 2.0000");
}

TEST(UnseenValuesTest, WarnsOnlyFarAboveTheHeldOutShare) {
  const auto warns = [](int unseen, int values, std::vector<float> expected) {
    UnseenValues counts({});
    for (int i = 0; i < values; ++i) counts.Add(0, i < unseen);
    return !counts.Warnings(expected).empty();
  };
  EXPECT_FALSE(warns(40, 1000, {0}));
  EXPECT_TRUE(warns(60, 1000, {0}));
  EXPECT_FALSE(warns(240, 1000, {0.1}));
  EXPECT_TRUE(warns(260, 1000, {0.1}));
  EXPECT_TRUE(warns(950, 1000, {0.8}));
  EXPECT_FALSE(warns(1000, 1000, {1}));
  EXPECT_FALSE(warns(1, 3, {0.1}));
  EXPECT_FALSE(warns(500, 1000, {}));
  EXPECT_TRUE(warns(510, 1000, {}));
}

TEST(FeatureScalerTest, MergesPartsAndKeepsATrainedModelsStatistics) {
  ExampleFormat format;
  format.numeric = {"a", "b"};
  format.scaling = Scaling::kStandard;
  FeatureScaler whole(format);
  for (const float x : {1, 5}) {
    FeatureScaler part(format);
    part.Observe({{7, x, 0}, {8, x, 1}});
    ASSERT_TRUE(whole.Merge(part.Encode()).ok());
  }
  EXPECT_TRUE(absl::IsDataLoss(whole.Merge("short")));
  whole.Keep({{{7, {10, 5}}}, {}});
  SparseFeatures scaled;
  whole.AppendScaled({{7, 0, 0}, {8, 0, 1}}, scaled);
  // (0 - 10) / 5 as kept, and (0 - 3) / 2 as observed.
  EXPECT_THAT(scaled.values, ::testing::ElementsAre(-2, -1.5));
}

}  // namespace
}  // namespace paramo
