// DeepFM's two ways through its first layer: by example, and by key.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <memory>
#include <span>
#include <utility>
#include <vector>

#include "common/base/random.h"
#include "common/features/batch.h"
#include "common/model/compute.h"
#include "common/model/feature_model.h"
#include "common/model/keyed_layer.h"
#include "common/model/scorer.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::FloatNear;
using ::testing::Pointwise;
using TableFloats = std::vector<std::vector<float>>;

constexpr uint32_t kDeepFields = 3;

FeatureModelOptions DeepFmOf(size_t dim, std::vector<size_t> hidden) {
  return {&kDeepFm, dim, kDeepFields, std::move(hidden)};
}

// Each field has one of `values` keys. Every fifth example has a second key in
// its last field.
Batch DrawExamples(size_t count, uint64_t values) {
  Batch batch;
  batch.size = count;
  SparseFeatures& out = batch.sparse;
  BitGen random(5);
  for (size_t e = 0; e < count; ++e) {
    for (uint32_t i = 0; i < kDeepFields + (e % 5 == 4); ++i) {
      out.fields.push_back(std::min(i, kDeepFields - 1));
      out.keys.push_back(random.Below(values) * kDeepFields +
                         out.fields.back());
      out.values.push_back(static_cast<float>(random.Uniform() * 2 - 1));
    }
    out.offsets.push_back(out.keys.size());
    batch.labels.push_back(static_cast<int32_t>(random.Below(2)));
  }
  return batch;
}

// A model, and random rows for one batch.
struct DeepFmStep {
  DeepFmStep(const FeatureModelOptions& options, const Batch& examples,
             const Threads& threads = {})
      : model(MakeFeatureModel(options, threads)),
        batch(FeatureBatchOf(examples)) {
    model->Prepare(batch, step);
    is_keyed = !options.hidden.empty() &&
               KeyedLayer(options, threads).TryPlan(batch, step);
    BitGen random(7);
    for (size_t t = 0; t < step.parts.size(); ++t) {
      rows.emplace_back(step.parts[t].keys.size() * model->tables()[t].dim);
      for (float& x : rows[t]) x = static_cast<float>(random.Uniform() - 0.5);
      gradients.emplace_back(rows[t].size(), 99.0f);  // overwritten
    }
  }

  double Run() {
    const std::vector<std::span<const float>> in(rows.begin(), rows.end());
    std::vector<std::span<float>> out;
    for (auto& gradient : gradients) out.push_back(std::span(gradient));
    return model->Gradients(batch, step, in, out);
  }

  std::unique_ptr<FeatureModel> model;
  FeatureBatch batch;
  SparseStep step;
  bool is_keyed = false;
  TableFloats rows;
  TableFloats gradients;
};

void ExpectSlopesOfTheLoss(DeepFmStep& deepfm) {
  constexpr float kStep = 1e-3f;  // small, because ReLU has a corner
  deepfm.Run();
  const TableFloats gradients = deepfm.gradients;
  for (size_t t = 0; t < gradients.size(); ++t) {
    for (size_t i = 0; i < gradients[t].size(); ++i) {
      float& x = deepfm.rows[t][i];
      const float was = std::exchange(x, x + kStep);
      const double above = deepfm.Run();
      x = was - kStep;
      const double below = deepfm.Run();
      x = was;
      ASSERT_NEAR(gradients[t][i], (above - below) / (2 * kStep), 3e-4)
          << "table " << t << " element " << i;
    }
  }
}

TEST(DeepFm, GradientsByExampleMatchFiniteDifferences) {
  const Batch examples = DrawExamples(5, /*values=*/9);
  DeepFmStep deepfm(DeepFmOf(11, {5, 3}), examples);
  ASSERT_FALSE(deepfm.is_keyed);
  ExpectSlopesOfTheLoss(deepfm);
}

TEST(DeepFm, GradientsByKeyMatchFiniteDifferences) {
  const Batch examples = DrawExamples(10, /*values=*/2);
  DeepFmStep deepfm(DeepFmOf(11, {5}), examples);
  ASSERT_TRUE(deepfm.is_keyed);
  ExpectSlopesOfTheLoss(deepfm);
}

TEST(DeepFm, AKeyInTwoFieldsGetsTheGradientsOfBoth) {
  Batch examples = DrawExamples(10, /*values=*/2);
  examples.sparse.keys[1] = examples.sparse.keys[3];
  DeepFmStep deepfm(DeepFmOf(11, {5}), examples);
  ASSERT_FALSE(deepfm.is_keyed);
  ExpectSlopesOfTheLoss(deepfm);
}

// The shapes have whole and partial vectors, slices of columns and blocks of
// keys. Keys that no example uses make the same batch too costly by key.
TEST(DeepFm, BothWaysGiveTheSameGradients) {
  const Batch examples = DrawExamples(700, /*values=*/100);
  for (const auto& options : {DeepFmOf(16, {64, 32}), DeepFmOf(27, {187, 3})}) {
    DeepFmStep keyed(options, examples);
    ASSERT_TRUE(keyed.is_keyed);
    DeepFmStep pooled(options, examples);
    constexpr size_t kKeys = 3000;
    for (const size_t t : {kWeightTable, kEmbeddingTable}) {
      pooled.step.parts[t].keys.resize(kKeys);
      pooled.rows[t].resize(kKeys * options.Tables()[t].dim);
      pooled.gradients[t].resize(pooled.rows[t].size());
    }
    ASSERT_FALSE(KeyedLayer(options, {}).TryPlan(pooled.batch, pooled.step));

    EXPECT_NEAR(keyed.Run(), pooled.Run(), 1e-6);
    for (size_t t = 0; t < keyed.gradients.size(); ++t) {
      pooled.gradients[t].resize(keyed.gradients[t].size());
      EXPECT_THAT(keyed.gradients[t],
                  Pointwise(FloatNear(1e-6), pooled.gradients[t]));
    }
  }
}

TEST(DeepFm, GradientsByKeyDoNotDependOnTheThreads) {
  const Batch examples = DrawExamples(6000, /*values=*/1500);
  DeepFmStep alone(DeepFmOf(19, {70, 9}), examples);
  DeepFmStep shared(DeepFmOf(19, {70, 9}), examples, Threads(3));
  ASSERT_TRUE(alone.is_keyed);
  EXPECT_EQ(alone.Run(), shared.Run());
  EXPECT_EQ(alone.gradients, shared.gradients);
}

TEST(DeepFm, JoinedRowsGiveTheSameBits) {
  constexpr size_t kDim = 19;
  for (const size_t values : {150, 100000}) {
    const Batch examples = DrawExamples(600, values);
    DeepFmStep plain(DeepFmOf(kDim, {70, 9}), examples);
    DeepFmStep other(DeepFmOf(kDim, {70, 9}), examples);
    ASSERT_EQ(plain.is_keyed, values == 150);
    const size_t keys = plain.rows[kWeightTable].size();
    const auto convert = [&](TableFloats tables) {
      std::vector<float> joined;
      for (size_t k = 0; k < keys; ++k) {
        const float* embedding = &tables[kEmbeddingTable][k * kDim];
        joined.insert(joined.end(), embedding, embedding + kDim);
        joined.push_back(tables[kWeightTable][k]);
      }
      tables[kWeightTable] = joined;
      tables[kEmbeddingTable].clear();
      return tables;
    };
    other.rows = convert(other.rows);
    other.gradients = convert(other.gradients);
    EXPECT_EQ(other.Run(), plain.Run());
    EXPECT_EQ(other.gradients, convert(plain.gradients));
  }
}

TEST(DeepFm, AFieldWithoutKeysGetsAZeroGradient) {
  const Batch examples = DrawExamples(10, /*values=*/2);
  FeatureModelOptions options = DeepFmOf(11, {5});
  ++options.fields;
  DeepFmStep deepfm(options, examples);
  ASSERT_TRUE(deepfm.is_keyed);
  deepfm.Run();
  EXPECT_THAT(std::span(deepfm.gradients[kFirstLayerTable]).last(11 * 5),
              ::testing::Each(0.0f));
}

TEST(DeepFm, ReportsEachDenseGradientWhenFinalFromLastToFirst) {
  const Batch examples = DrawExamples(10, /*values=*/2);
  DeepFmStep deepfm(DeepFmOf(11, {5}), examples);
  ASSERT_TRUE(deepfm.is_keyed);
  std::vector<size_t> order;
  TableFloats reported;
  deepfm.model->SetGradientListener([&](size_t t) {
    order.push_back(t);
    reported.push_back(deepfm.gradients[t]);
  });
  deepfm.Run();
  EXPECT_THAT(order, ElementsAre(6, 5, 4, 3, kBiasTable));
  for (size_t i = 0; i < order.size(); ++i) {
    EXPECT_EQ(reported[i], deepfm.gradients[order[i]]);
  }
}

TEST(DeepFm, ANanInTheFirstLayerReachesTheLoss) {
  const Batch examples = DrawExamples(10, /*values=*/2);
  DeepFmStep deepfm(DeepFmOf(11, {9}), examples);
  ASSERT_TRUE(deepfm.is_keyed);
  deepfm.rows[kFirstLayerTable][0] = NAN;
  EXPECT_TRUE(std::isnan(deepfm.Run()));
}

// Counts the multiplications of the matrix products.
class CountingCompute final : public Compute {
 public:
  explicit CountingCompute(size_t& count) : count_(count) {}

  void Gemm(Transpose, Transpose, size_t m, size_t n, size_t k, const float*,
            const float*, float*) override {
    count_ += m * n * k;
  }
  void AddOuterProducts(size_t m, size_t n, size_t k, const float*,
                        const float*, float*) override {
    count_ += m * n * k;
  }
  void AddBias(size_t, size_t, const float*, float*) override {}
  void SumRows(size_t, size_t, const float*, float*) override {}
  void Relu(size_t, float*) override {}
  void ReluGradient(size_t, const float*, float*) override {}
  double SoftmaxCrossEntropy(size_t, size_t, const float*, const int32_t*,
                             float*) override {
    return 0;
  }
  void ArgMax(size_t, size_t, const float*, int32_t*) override {}

 private:
  size_t& count_;
};

TEST(DeepFm, MultipliesOnlyTheLaterLayersByExampleIfKeysRepeat) {
  const Batch examples = DrawExamples(700, /*values=*/100);
  const FeatureModelOptions options = DeepFmOf(16, {64, 32});
  DeepFmStep deepfm(options, examples);
  size_t count = 0;
  deepfm.model =
      MakeFeatureModel(options, {}, std::make_unique<CountingCompute>(count));
  deepfm.Run();
  // One product forward and two backward, for each layer.
  EXPECT_EQ(count, 3 * 700 * (64 * 32 + 32 * 1));
}

}  // namespace
}  // namespace paramo
