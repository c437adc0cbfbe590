#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <random>
#include <tuple>
#include <vector>

#include "common/features/feature_scaler.h"
#include "common/model/unseen_values.h"
#include "worker/model/metrics.h"
#include "worker/model/score_sorter.h"

namespace paramo {
namespace {

TEST(MetricsTest, WeightsCountAsRepeatedExamples) {
  Batch batch;
  batch.size = 4;
  batch.labels = {1, 0, 0, 1};
  batch.weights = {2, 1, 3, 0};
  Metrics metrics(/*regression=*/false);
  metrics.Add(batch, std::vector<float>{0, -1, 0, -5});
  // The positive beats a weight of 1 and ties with 3: (1 + 3 / 2) / 4.
  EXPECT_DOUBLE_EQ(metrics.Finish().metric, 0.625);
}

TEST(MetricsTest, ARegressionHasAWeightedRmse) {
  Batch batch;
  batch.size = 2;
  batch.targets = {1, 5};
  batch.weights = {3, 1};
  Metrics metrics(/*regression=*/true);
  metrics.Add(batch, std::vector<float>{2, 2});
  const Evaluation result = metrics.Finish();
  EXPECT_DOUBLE_EQ(result.metric, std::sqrt((3 * 1 + 1 * 9) / 4.0));
  EXPECT_EQ(result.FormatFigures(" "), " mean_score 2.0000 mean_label 2.0000");
}

TEST(MetricsTest, GroupsWithBothClassesCountByTheirWeight) {
  Batch batch;
  batch.size = 9;
  batch.groups = {7, 8, 7, 8, 9, 9, 0, 0, 7};
  batch.labels = {1, 1, 0, 0, 1, 0, 1, 0, 0};
  batch.weights = {1, 1, 1, 1, 5, 0, 1, 1, 4};
  Metrics metrics(/*regression=*/false);
  metrics.Add(batch, std::vector<float>{2, 3, 1, 3, 0, 1, 0, 1, 0});
  const Evaluation result = metrics.Finish();
  // Group 7 has the AUC 1 and the weight 6, and group 8 has 0.5 and 2. The
  // negative of group 9 has no weight, and 0 is no group: (6 + 1) / 8.
  EXPECT_THAT(result.FormatFigures(" "),
              ::testing::HasSubstr("held_out_group_auc 0.8750"));
  EXPECT_EQ(result.groups, 3);
  EXPECT_EQ(result.ranked_groups, 2);
}

TEST(MetricsTest, OverpredictingRareClicksIsWorseThanAConstant) {
  Batch batch;
  batch.size = 15'000;
  for (size_t e = 0; e < batch.size; ++e) batch.labels.push_back(e % 110 == 0);
  const auto evaluate = [&](float score, double training_mean) {
    Metrics metrics(/*regression=*/false);
    metrics.Add(batch, std::vector(batch.size, std::log(score / (1 - score))));
    return metrics.Finish(training_mean);
  };
  EXPECT_FALSE(evaluate(0.012F, 0.009).is_worse_than_constant);
  EXPECT_TRUE(evaluate(0.034F, 0.009).is_worse_than_training_mean);
  // The training data had only a sample of the negative examples.
  EXPECT_TRUE(evaluate(0.2F, 0.2).is_worse_than_constant);
  EXPECT_FALSE(evaluate(0.2F, 0.2).is_worse_than_training_mean);
}

TEST(ScoreSorterTest, MergesRunsOfAnyLength) {
  std::mt19937 random(1);
  for (const size_t run_examples : {1, 7, 700, 2100, 5000}) {
    ScoreSorter sorter(testing::TempDir(), run_examples);
    std::vector<ScoredExample> added, sorted;
    for (int i = 0; i < 2100; ++i) {
      added.push_back({random() % 9, static_cast<float>(random() % 50),
                       random() % 2 == 0 ? 1.0F : -2.0F});
      sorter.Add(added.back());
    }
    ASSERT_EQ(sorter.Drain([&](const auto& x) { sorted.push_back(x); }),
              absl::OkStatus());
    std::sort(added.begin(), added.end());
    EXPECT_TRUE(sorted == added) << run_examples;
  }
}

TEST(ScoreSorterTest, ReportsAnUnusableCache) {
  ScoreSorter sorter(testing::TempDir() + "/absent", /*run_examples=*/1);
  for (int i = 0; i < 3; ++i) sorter.Add({});
  EXPECT_TRUE(absl::IsNotFound(sorter.Drain([](const auto&) {})));
}

// The squared error of predicting `outputs` for labels of 0.
HeldOutLoss LossOf(const std::vector<float>& outputs) {
  Batch batch;
  batch.size = outputs.size();
  batch.targets.resize(batch.size);
  Metrics metrics(/*regression=*/true);
  metrics.Add(batch, outputs);
  return metrics.Finish().loss_in_parts;
}

// Of 200 pairs of models, counts those whose second is clearly worse. The two
// share most of their error, and the second's is `factor` times as large.
int CountWorse(size_t examples, float factor) {
  std::mt19937 random(1);
  std::normal_distribution<float> normal;
  int worse = 0;
  for (int pair = 0; pair < 200; ++pair) {
    std::vector<float> before(examples);
    std::vector<float> after(examples);
    for (size_t e = 0; e < examples; ++e) {
      const float shared = normal(random);
      before[e] = shared + 0.1f * normal(random);
      after[e] = factor * (shared + 0.1f * normal(random));
    }
    worse += IsClearlyWorse(LossOf(before), LossOf(after)) ? 1 : 0;
  }
  return worse;
}

TEST(HeldOutLossTest, NoiseIsNotWorse) {
  for (const size_t examples : {1, 5, 50, 1000}) {
    EXPECT_LE(CountWorse(examples, 1), 3) << examples;
  }
}

// The loss rises by 6%. That is 6 standard errors of the difference, but only
// 1.3 of either loss.
TEST(HeldOutLossTest, TheNoiseThatBothModelsShareCancels) {
  EXPECT_GE(CountWorse(1000, 1.03f), 190);
  EXPECT_EQ(CountWorse(1000, 0.97f), 0);
}

TEST(HeldOutLossTest, ATinyOrUnknownRiseIsNotWorse) {
  const auto constant = [](float x) { return LossOf(std::vector(1000, x)); };
  EXPECT_FALSE(IsClearlyWorse(constant(1), constant(1.0005f)));
  EXPECT_TRUE(IsClearlyWorse(constant(1), constant(1.002f)));
  EXPECT_FALSE(IsClearlyWorse(HeldOutLoss(), constant(1)));
  EXPECT_FALSE(IsClearlyWorse(constant(1), LossOf({})));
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

// Returns the scaler of `values`, which two workers have observed in turns.
FeatureScaler FitInTwoParts(const std::vector<float>& values,
                            int reading_version = kReadingVersion) {
  ExampleFormat format;
  format.numeric = {"a"};
  format.scaling = Scaling::kStandard;
  format.reading_version = reading_version;
  FeatureScaler whole(format);
  for (const size_t first : {0, 1}) {
    FeatureScaler part(format);
    for (size_t i = first; i < values.size(); i += 2) {
      part.Observe(std::vector<Feature>{{7, values[i], 0}});
    }
    EXPECT_TRUE(whole.Merge(part.Encode()).ok());
  }
  whole.Finish();
  return whole;
}

TEST(FeatureScalerTest, LeavesOutSentinelsAndLimitsThem) {
  for (const float base : {20.0F, 1.7e9F}) {
    std::vector<float> values;
    values.reserve(1002);
    for (int i = 0; i < 1000; ++i) {
      values.push_back(base + base / 400 * (i % 9));
    }
    const Standardizer clean = *FitInTwoParts(values).Observed(7);
    values.insert(values.end(), {2147483647.0F, 4294967295.0F});
    values.insert(values.end(), 100, -999);
    const FeatureScaler scaler = FitInTwoParts(values);
    EXPECT_NEAR(scaler.Observed(7)->mean / clean.mean, 1, 1e-9);
    EXPECT_NEAR(scaler.Observed(7)->deviation / clean.deviation, 1, 1e-9);
    SparseFeatures scaled;
    for (const FeatureScaler& own : {scaler, FitInTwoParts(values, 3)}) {
      own.AppendScaled(std::vector<Feature>{{7, 3e38F, 0}}, scaled);
      own.AppendScaled(std::vector<Feature>{{7, -999, 0}}, scaled);
    }
    EXPECT_THAT(scaled.keys, ::testing::ElementsAre(8, 6, 7, 7));
    EXPECT_THAT(scaled.values, ::testing::ElementsAre(1, 1, 10, -10));
  }
}

// Trains a day on top of `model`, twice as a restarted job does, and returns
// what the model then sees of `x`.
float ScaleAfterDay(const std::vector<float>& day, float x,
                    ScalingStatistics& model) {
  SparseFeatures scaled;
  for (int start = 0; start < 2; ++start) {
    FeatureScaler scaler = FitInTwoParts(day);
    scaler.Keep(model);
    model = scaler.ComputeStatistics();
    scaler.AppendScaled(std::vector<Feature>{{7, x, 0}}, scaled);
  }
  EXPECT_EQ(scaled.values[0], scaled.values[1]);
  return scaled.values[1];
}

TEST(FeatureScalerTest, AColumnOfTheDayIsScaledByItsDistanceFromTheFirstDay) {
  ScalingStatistics model;
  const auto day = [](float x) { return std::vector<float>(100, x); };
  EXPECT_EQ(ScaleAfterDay(day(10), 12, model), 0);
  EXPECT_EQ(ScaleAfterDay(day(11), 11, model), 2);
  EXPECT_EQ(ScaleAfterDay(day(11), 15, model), 2);  // the limit
  EXPECT_EQ(ScaleAfterDay(day(2), 12, model), 0.5);
  // A day with a little variation does not replace the scale of all days.
  std::vector<float> varied = day(14);
  varied.resize(200, 14.5);
  EXPECT_EQ(ScaleAfterDay(varied, 12, model), 0.5);
}

TEST(FeatureScalerTest, ThreeValuesDoNotFixTheStatistics) {
  for (const size_t zeros : {0, 1000}) {
    std::vector<float> first = {0.5, 0.501, 0.502};
    first.resize(first.size() + zeros);
    std::vector<float> second(50, 1);
    second.resize(100, 5);
    ScalingStatistics model;
    ScaleAfterDay(first, 0, model);
    EXPECT_EQ(ScaleAfterDay(second, 6, model), 1.5);  // (6 - 3) / 2
    EXPECT_EQ(ScaleAfterDay({100, 200}, 6, model), 1.5);
  }
}

TEST(FeatureScalerTest, OnlyANewModelWithEmbeddingsLimitsALongList) {
  for (const auto& [version, has_embeddings, value] :
       {std::tuple(4, true, 0.5F), {4, false, 1.0F}, {3, true, 1.0F}}) {
    ExampleFormat format;
    format.multi_valued = {"short", "long"};
    format.reading_version = version;
    format.has_embeddings = has_embeddings;
    std::vector<Feature> features(8, {1, 1, 0});
    features.resize(24, {2, 1, 1});
    SparseFeatures scaled;
    FeatureScaler(format).AppendScaled(features, scaled);
    std::vector<float> wanted(8, 1);
    wanted.resize(24, value);
    EXPECT_EQ(scaled.values, wanted);
  }
}

TEST(FeatureScalerTest, KeepsLongTailsRareFlagsAndRareAmounts) {
  std::mt19937 random(1);
  std::lognormal_distribution<float> amount(0, 2);
  std::vector<float> tail, flag, rare;
  for (int i = 0; i < 10'000; ++i) {
    tail.push_back(amount(random));
    flag.push_back(i % 1000 == 0);
    rare.push_back(i % 50 == 0 ? tail.back() : 0);
  }
  for (const std::vector<float>& values : {tail, flag, rare}) {
    EXPECT_EQ(FitInTwoParts(values).count(7), 10'000);
  }
}

TEST(FeatureScalerTest, MergesPartsAndKeepsATrainedModelsStatistics) {
  ExampleFormat format;
  format.numeric = {"a", "b"};
  format.scaling = Scaling::kStandard;
  FeatureScaler whole(format);
  for (const float x : {1, 5}) {
    FeatureScaler part(format);
    part.Observe(std::vector<Feature>{{7, x, 0}, {8, x, 1}});
    ASSERT_TRUE(whole.Merge(part.Encode()).ok());
  }
  EXPECT_TRUE(absl::IsDataLoss(whole.Merge("short")));
  whole.Keep({{{7, {10, 5}}}, {}});
  SparseFeatures scaled;
  whole.AppendScaled(std::vector<Feature>{{7, 0, 0}, {8, 0, 1}}, scaled);
  // (0 - 10) / 5 as kept, and (0 - 3) / 2 as observed.
  EXPECT_THAT(scaled.values, ::testing::ElementsAre(-2, -1.5));
}

}  // namespace
}  // namespace paramo
