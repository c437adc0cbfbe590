#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <limits>
#include <map>
#include <numeric>
#include <vector>

#include "common/base/random.h"
#include "common/ranking/best_rows.h"
#include "common/ranking/queries.h"
#include "common/ranking/scorer.h"

namespace paramo {
namespace {

using testing::ElementsAre;
using testing::ElementsAreArray;

constexpr float kInfinity = std::numeric_limits<float>::infinity();

std::vector<ScoredRow> Rank(const std::vector<float>& query,
                            const std::vector<float>& values,
                            Similarity similarity) {
  std::vector<Key> keys(values.size() / query.size());
  std::iota(keys.begin(), keys.end(), Key{0});
  BestRows best(keys.size());
  Scorer(query, query.size(), similarity).Score(keys, values, {&best, 1});
  return {best.Sorted().begin(), best.Sorted().end()};
}

TEST(BestRows, KeepsTheBestScoreOfEachKeyAndBreaksTiesByKey) {
  BitGen random(1);
  for (size_t k = 1; k < 60; k += 3) {
    BestRows best(k);
    std::map<Key, float> highest;
    for (int i = 0; i < 300; ++i) {
      const ScoredRow row = {random.Below(50),
                             static_cast<float>(random.Below(9)) - 4};
      best.Add(row);
      float& score = highest.try_emplace(row.key, row.score).first->second;
      score = std::max(score, row.score);
    }
    std::vector<ScoredRow> expected;
    expected.reserve(highest.size());
    for (const auto& [key, score] : highest) expected.push_back({key, score});
    std::ranges::stable_sort(expected, std::greater(), &ScoredRow::score);
    expected.resize(std::min(k, expected.size()));
    EXPECT_THAT(best.Sorted(), ElementsAreArray(expected)) << "k " << k;
  }
}

TEST(BestRows, KeepsRowsAtTheFloor) {
  BestRows best(5, /*floor=*/2);
  best.Add({1, 1});
  best.Add({~Key{0}, 2});
  EXPECT_THAT(best.Sorted(), ElementsAre(ScoredRow{~Key{0}, 2}));
}

TEST(Scorer, EqualsAChainOfFusedMultiplyAdds) {
  BitGen random(2);
  for (const size_t dim : {1, 3, 64, 129}) {
    std::vector<float> query(dim);
    std::vector<float> values(131 * dim);  // two tiles and a part
    for (auto* numbers : {&query, &values}) {
      for (float& x : *numbers) x = static_cast<float>(random.Uniform() - 0.5);
    }
    const std::vector<ScoredRow> rows = Rank(query, values, Similarity::kDot);
    ASSERT_EQ(rows.size(), 131U);
    for (const ScoredRow& row : rows) {
      float sum = 0;
      for (size_t i = 0; i < dim; ++i) {
        sum = std::fma(query[i], values[row.key * dim + i], sum);
      }
      EXPECT_EQ(row.score, sum);
    }
  }
}

TEST(Scorer, ARowMayReachItsOwnScoreAtAnyMagnitude) {
  BitGen random(3);
  for (int i = 0; i < 20000; ++i) {
    const auto similarity = i % 2 ? Similarity::kDot : Similarity::kCosine;
    std::vector<float> query(1 + random.Below(70));
    std::vector<float> row(query.size());
    for (auto* numbers : {&query, &row}) {
      const int exponent = static_cast<int>(random.Below(278)) - 150;
      for (float& x : *numbers) {
        x = static_cast<float>(std::ldexp(random.Uniform() - 0.5, exponent));
      }
    }
    const float* x = row.data();
    ASSERT_TRUE(
        Scorer(query, query.size(), similarity)
            .MayReach({x, x, x, x}, Rank(query, row, similarity)[0].score))
        << "case " << i;
  }
  const float row[] = {3, 4};
  EXPECT_FALSE(Scorer(std::vector<float>{2, 0}, 2, Similarity::kDot)
                   .MayReach({row, row, row, row}, 6.001F));
  EXPECT_FALSE(Scorer(std::vector<float>{2, 0}, 2, Similarity::kCosine)
                   .MayReach({row, row, row, row}, 0.601F));
}

TEST(Scorer, AnOverflowIsAnInfinityAndNotANan) {
  EXPECT_THAT(
      Rank({3e38F, 3e38F}, {-3e38F, 3e38F, 3e38F, -3e38F}, Similarity::kDot),
      ElementsAre(ScoredRow{1, kInfinity}, ScoredRow{0, -kInfinity}));
}

TEST(Scorer, TheCosineIgnoresMagnitudesAndIsZeroForAZeroRow) {
  EXPECT_THAT(
      Rank({1e-40F, 0}, {-3e38F, 0, 0, 0, 1e-44F, 0}, Similarity::kCosine),
      ElementsAre(ScoredRow{2, 1}, ScoredRow{1, 0}, ScoredRow{0, -1}));
}

TEST(CheckQueries, TakesTheLimitsAndNoMore) {
  const auto accepts = [](size_t queries, uint32_t dim, size_t k) {
    return CheckQueries(std::vector<float>(queries * dim), dim, k).ok();
  };
  EXPECT_TRUE(accepts(128, 1, 4096));
  EXPECT_FALSE(accepts(129, 1, 4096));
  EXPECT_FALSE(accepts(1, 1, 4097));
  EXPECT_FALSE(accepts(1, 1, 0));
  EXPECT_TRUE(accepts(4096, 128, 128));
  EXPECT_FALSE(accepts(4097, 1, 1));
  EXPECT_TRUE(accepts(8, 65536, 1));
  EXPECT_FALSE(accepts(9, 65536, 1));
  EXPECT_FALSE(CheckQueries(std::vector<float>{1, 2, 3}, 2, 1).ok());
  EXPECT_FALSE(CheckQueries(std::vector<float>{1, kInfinity}, 2, 1).ok());
}

}  // namespace
}  // namespace paramo
