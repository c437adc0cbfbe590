#include "common/ranking/retrieval.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <numeric>
#include <optional>
#include <vector>

#include "common/base/random.h"

namespace paramo {
namespace {

constexpr uint32_t kWidth = 19;  // whole SIMD vectors and a remainder
constexpr size_t kRowCount = 2000;

std::vector<float> RandomRows(uint64_t seed, size_t rows) {
  BitGen random(seed);
  std::vector<float> values(rows * kWidth);
  // So short that 1 minus a dot product is always 1 in float32.
  for (float& x : values) x = static_cast<float>(random.Uniform() - 0.5) / 1e5F;
  return values;
}

std::vector<Key> KeysOf(BestRows& best) {
  std::vector<Key> keys;
  for (const ScoredRow& row : best.Sorted()) keys.push_back(row.key);
  return keys;
}

// Row i has key i.
struct Matrix : RowSource {
  Matrix() { std::iota(keys.begin(), keys.end(), Key{0}); }

  uint32_t dim() const override { return kWidth; }
  absl::Status VisitAll(Visitor visit) const override {
    ++scans;
    visit(keys, values);
    return absl::OkStatus();
  }
  absl::Status VisitKeys(absl::Span<const Key> wanted,
                         Visitor visit) const override {
    for (const Key key : wanted) {
      if (key < kRowCount) visit({key}, {&values[key * kWidth], kWidth});
    }
    return absl::OkStatus();
  }
  bool Hides(Key key) const override { return key >= visible; }

  std::vector<Key> keys = std::vector<Key>(kRowCount);
  std::vector<float> values = RandomRows(1, kRowCount);
  Key visible = kRowCount;
  mutable int scans = 0;
};

class IndexedRetrieval : public testing::TestWithParam<Similarity> {
 protected:
  void SetUp() override {
    ASSERT_TRUE(index_.Add(rows_.keys, rows_.values).ok());
  }

  BestRows Find(uint64_t seed, size_t k, const GraphIndex* index,
                const SearchFilter& filter = {}) {
    const std::vector<float> query = RandomRows(seed, 1);
    return FindBest({query, k, GetParam(), filter, index}, rows_).value()[0];
  }

  Matrix rows_;
  GraphIndex index_{kWidth, GetParam(), kRowCount};
};

TEST_P(IndexedRetrieval, FindsMostOfTheBestRowsWithExactScoresAndNoScan) {
  rows_.visible = kRowCount / 2;
  for (const size_t excluded : {0, 100}) {
    size_t hits = 0;
    for (uint64_t seed = 2; seed < 22; ++seed) {
      BestRows exact = Find(seed, excluded + 10, nullptr);
      std::vector<Key> seen = KeysOf(exact);
      seen.resize(excluded);
      rows_.scans = 0;
      BestRows found =
          Find(seed, 10, &index_, *SearchFilter::Create(std::nullopt, seen));
      EXPECT_EQ(rows_.scans, 0);
      for (const ScoredRow& row : found.Sorted()) {
        hits += std::ranges::count(exact.Sorted().last(10), row);
      }
    }
    EXPECT_GE(hits, 190U) << excluded << " keys excluded";
  }
}

TEST_P(IndexedRetrieval, ReturnsAllCandidatesIfTheyAreFewerThanK) {
  rows_.visible = 3;
  BestRows all = Find(2, 10, &index_);
  EXPECT_THAT(KeysOf(all), testing::UnorderedElementsAre(0, 1, 2));
  const std::vector<Key> allow = {2, 9999, 1, 2, 7};
  BestRows some = Find(2, 10, &index_, *SearchFilter::Create(allow, {1}));
  EXPECT_THAT(KeysOf(some), testing::ElementsAre(2));
  EXPECT_EQ(rows_.scans, 1);
}

INSTANTIATE_TEST_SUITE_P(Similarities, IndexedRetrieval,
                         testing::Values(Similarity::kDot,
                                         Similarity::kCosine));

TEST(Retrieval, RefusesInputPastItsLimits) {
  std::vector<Key> keys(kFilterKeysMax);
  EXPECT_TRUE(SearchFilter::Create(keys, {}).ok());
  EXPECT_TRUE(
      absl::IsInvalidArgument(SearchFilter::Create(keys, {1}).status()));
  EXPECT_TRUE(absl::IsInvalidArgument(
      FindBest({.queries = {}, .k = 1, .effort = kSearchEffortMax + 1},
               Matrix())
          .status()));
  GraphIndex index(1, Similarity::kDot, 1);
  EXPECT_TRUE(absl::IsResourceExhausted(index.Add({1, 2}, {1, 2})));
}

}  // namespace
}  // namespace paramo
