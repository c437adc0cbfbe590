#include "common/ranking/retrieval.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <memory>
#include <numeric>
#include <optional>
#include <span>
#include <thread>
#include <utility>
#include <vector>

#include "common/base/random.h"

namespace paramo {
namespace {

constexpr uint32_t kWidth = 19;  // whole SIMD vectors and a remainder
constexpr size_t kRowCount = 4000;

// Vectors around 20 centres, with lengths that vary by a factor of five. They
// are so short that 1 minus a dot product is always 1 in float32.
std::vector<float> ClusteredRows(uint64_t seed, size_t rows) {
  BitGen random(seed);
  std::vector<float> values;
  for (size_t row = 0; row < rows; ++row) {
    BitGen centre(1000 + random.Below(20));
    const double length = 1e-5 / (0.2 + 0.8 * random.Uniform());
    for (size_t i = 0; i < kWidth; ++i) {
      const double x = centre.Uniform() + random.Uniform() / 2 - 0.75;
      values.push_back(static_cast<float>(length * x));
    }
  }
  return values;
}

std::vector<Key> KeysOf(BestRows& best) {
  std::vector<Key> keys;
  for (const ScoredRow& row : best.Sorted()) keys.push_back(row.key);
  return keys;
}

// Row i has key i.
struct Matrix : SearchSource {
  uint32_t dim() const override { return kWidth; }
  uint64_t size() const override { return values.size() / kWidth; }
  absl::Status VisitAll(Visitor visit) const override {
    std::vector<Key> keys(size());
    std::iota(keys.begin(), keys.end(), Key{0});
    visit(keys, values);
    return absl::OkStatus();
  }
  absl::Status VisitKeys(std::span<const Key> wanted,
                         Visitor visit) const override {
    for (const Key key : wanted) {
      if (key < size())
        visit(std::vector<Key>{key}, {&values[key * kWidth], kWidth});
    }
    return absl::OkStatus();
  }
  bool Hides(Key key) const override { return key >= visible; }

  std::vector<float> values = ClusteredRows(1, kRowCount);
  Key visible = ~Key{0};
};

class IndexedRetrieval : public testing::TestWithParam<Similarity> {
 protected:
  void SetUp() override { BuildIndex(); }
  void BuildIndex() { index_ = ListIndex::Build(rows_, GetParam()).value(); }

  Retrieved Find(std::span<const float> queries, size_t k, RecallTuner* tuner,
                 const SearchFilter& filter = {}, size_t effort = 0) const {
    const SearchPart part = {&rows_, tuner ? index_.get() : nullptr, tuner};
    return FindBest({queries, k, GetParam(), filter, effort}, kWidth,
                    {&part, 1})
        .value();
  }

  void Calibrate(size_t k) {
    Find(ClusteredRows(2, kCalibrationQueries), k, &tuner_);
  }

  // Each query excludes its own best `excluded` rows. A hit has the exact
  // score.
  double MeasureRecall(size_t k, size_t excluded = 0, size_t effort = 0) {
    Retrieved exact = Find(queries_, excluded + k, nullptr);
    const auto filter = [&](size_t query) {
      std::vector<Key> seen = KeysOf(exact.best[query]);
      seen.resize(excluded);
      return SearchFilter::Create(std::nullopt, {}, {seen}, 1).value();
    };
    size_t hits = 0;
    size_t indexed = 0;
    for (size_t i = 0; i < exact.best.size(); ++i) {
      // A scan of so few rows would be cheaper for the whole batch.
      Retrieved found =
          Find({&queries_[i * kWidth], kWidth}, k, &tuner_, filter(i), effort);
      indexed += found.indexed_queries;
      for (const ScoredRow& row : found.best[0].Sorted()) {
        hits += std::ranges::count(exact.best[i].Sorted().last(k), row);
      }
    }
    EXPECT_GE(indexed, 75U);  // at most one query in four is sampled
    return static_cast<double>(hits) / static_cast<double>(100 * k);
  }

  Matrix rows_;
  const std::vector<float> queries_ = ClusteredRows(3, 100);
  std::unique_ptr<ListIndex> index_;
  RecallTuner tuner_;
};

TEST_P(IndexedRetrieval, MeetsTheTargetWithHiddenRowsAndExclusions) {
  rows_.visible = kRowCount / 2;
  Calibrate(10);
  EXPECT_GE(MeasureRecall(10), kRecallTarget);
  EXPECT_GE(MeasureRecall(10, /*excluded=*/20), kRecallTarget);
}

TEST_P(IndexedRetrieval, EffortTradesRecall) {
  Calibrate(10);
  const double usual = MeasureRecall(10);
  EXPECT_LT(MeasureRecall(10, 0, 1), usual);
  EXPECT_GE(MeasureRecall(10, 0, kSearchEffortMax), std::max(usual, 0.995));
}

// Invariant 1 of RecallTuner.
TEST_P(IndexedRetrieval, ARepeatedQueryDoesNotCalibrate) {
  const std::vector<float> query = ClusteredRows(2, 1);
  for (size_t i = 0; i < 2 * kCalibrationQueries; ++i) {
    EXPECT_EQ(Find(query, 10, &tuner_).indexed_queries, 0U);
  }
  Calibrate(10);
  EXPECT_EQ(Find(query, 10, &tuner_).indexed_queries, 1U);
  EXPECT_EQ(Find(query, 100, &tuner_).indexed_queries, 0U);
}

TEST_P(IndexedRetrieval, ScansIfThatIsCheaper) {
  Calibrate(2000);
  EXPECT_TRUE(tuner_.setting(2000).is_calibrated);
  EXPECT_EQ(Find(ClusteredRows(4, 3), 2000, &tuner_).indexed_queries, 0U);
}

TEST_P(IndexedRetrieval, ReturnsAllCandidatesIfTheyAreFewerThanK) {
  Calibrate(10);
  rows_.visible = 3;
  const std::vector<float> query = ClusteredRows(4, 1);
  Retrieved all = Find(query, 10, &tuner_);
  EXPECT_EQ(all.indexed_queries, 1U);
  EXPECT_THAT(KeysOf(all.best[0]), testing::UnorderedElementsAre(0, 1, 2));
  const std::vector<Key> allow = {2, 9999, 1, 2, 7};
  Retrieved some = Find(query, 10, &tuner_,
                        *SearchFilter::Create(allow, std::vector<Key>{1}));
  EXPECT_THAT(KeysOf(some.best[0]), testing::ElementsAre(2));
}

TEST_P(IndexedRetrieval, LeavesTiesAndZeroQueriesToAScan) {
  rows_.values.assign(size_t{20000} * kWidth, 1);
  BuildIndex();
  for (const float element : {0.0F, 1.0F}) {
    const std::vector<float> query(kWidth, element);
    double work = 0;
    EXPECT_EQ(index_->Propose(
                  {query, 3, 1, -INFINITY}, [](Key) { return true; }, work),
              std::nullopt);
  }
}

TEST_P(IndexedRetrieval, FindsRowsWhoseSquaresOverflow) {
  std::fill_n(&rows_.values[size_t{7} * kWidth], kWidth, 1e30F);
  BuildIndex();
  const std::vector<float> query(kWidth, 1);
  double work = 0;
  EXPECT_THAT(
      index_->Propose(
          {query, 1, INFINITY, -INFINITY}, [](Key) { return true; }, work),
      testing::Optional(testing::Contains(7)));
}

TEST_P(IndexedRetrieval, ThreadsShareOneTuner) {
  std::vector<std::thread> threads;
  for (uint64_t seed = 10; seed < 13; ++seed) {
    threads.emplace_back([this, seed] {
      for (uint64_t i = 0; i < 10; ++i) {
        Find(ClusteredRows(seed * 100 + i, 4), 10, &tuner_);
      }
    });
  }
  for (std::thread& thread : threads) thread.join();
  EXPECT_GE(MeasureRecall(10), kRecallTarget);
}

INSTANTIATE_TEST_SUITE_P(Similarities, IndexedRetrieval,
                         testing::Values(Similarity::kDot,
                                         Similarity::kCosine));

// Invariants 2 and 3.
TEST(RecallTuner, SearchesHarderOnceRecallIsBelowTheTarget) {
  RecallTuner tuner;
  uint64_t hash = 0;
  const auto record = [&](size_t count, float reach, double recall) {
    for (size_t i = 0; i < count; ++i) {
      tuner.Record(10, {++hash, {1, reach}, {recall, 10}, 0, 0});
    }
  };
  record(kCalibrationQueries, 2, 1);
  EXPECT_TRUE(tuner.setting(10).is_calibrated);
  EXPECT_EQ(tuner.setting(10).reach, 2);
  // The average is 0.5 + 0.5 x (63 / 64)^n: 0.955 for n = 6, and 0.948 for 7.
  record(6, 8, 0.5);
  EXPECT_TRUE(tuner.setting(10).is_calibrated);
  EXPECT_EQ(tuner.setting(10).reach, 8);
  record(1, 8, 0.5);
  EXPECT_FALSE(tuner.setting(10).is_calibrated);
}

// Sends single queries. In one of `period` samples, three rows of ten need
// `reach`, and all other rows need a reach of 2.
struct QueryStream {
  // Returns the number of samples.
  size_t Send(size_t queries, float reach, size_t period = 1) {
    const size_t before = samples;
    for (size_t i = 0; i < queries; ++i) {
      const std::vector<float> query = {static_cast<float>(++sent)};
      if (tuner.ChooseSamples(10, query, 1).empty()) continue;
      RecallSample sample = {
          sent, std::vector<float>(10, 2), {1, 10}, 100, scan_work};
      if (++samples % period == 0) {
        std::fill_n(sample.reaches.begin(), 3, reach);
        if (reach > tuner.setting(10).reach) sample.recall.share = 0.7;
      }
      tuner.Record(10, sample);
    }
    return samples - before;
  }

  RecallTuner tuner;
  double scan_work = 1e6;
  size_t sent = 0;
  size_t samples = 0;
};

// Invariants 4 and 5.
TEST(RecallTuner, FollowsChangedQueriesRightAfterOneBadSample) {
  QueryStream stream;
  stream.Send(200000, 2);
  while (stream.Send(1, 8) == 0) continue;
  EXPECT_EQ(stream.tuner.setting(10).reach, 2);
  EXPECT_EQ(stream.Send(8, 8), 8U);
  EXPECT_EQ(stream.tuner.setting(10).reach, 8);
  EXPECT_TRUE(stream.tuner.setting(10).is_calibrated);
}

// Invariant 4. The misses are within what the reach allows: 0.3 / 20 = 1.5%.
TEST(RecallTuner, ChecksAtMostDoubleTheSamples) {
  QueryStream stream;
  stream.Send(200000, 2);
  EXPECT_LE(stream.Send(102400, 8, /*period=*/20), 2 * 100U);
}

// A scan costs 10 searches, so one query in 4 x 10 is sampled.
TEST(RecallTuner, SamplesMoreOftenIfScansAreCheap) {
  QueryStream stream;
  stream.scan_work = 1000;
  stream.Send(20000, 2);
  EXPECT_THAT(stream.Send(4000, 2),
              testing::AllOf(testing::Ge(97U), testing::Le(100U)));
}

TEST(RecallAverage, ShowsADropAfterTwoBadSamples) {
  RecallAverage average;
  average.Add({0.7, 10});
  EXPECT_GT(average.current(), 0.99);
  average.Add({0.7, 10});
  EXPECT_DOUBLE_EQ(average.current(), 0.7 + 0.3 * (7.0 / 8) * (7.0 / 8));
}

TEST(Retrieval, RefusesInputPastItsLimits) {
  std::vector<Key> keys(kFilterKeysMax);
  EXPECT_TRUE(SearchFilter::Create(keys, {}).ok());
  for (const auto& filter :
       {SearchFilter::Create(keys, std::vector<Key>{1}),
        SearchFilter::Create(keys, {}, {std::vector<Key>{1}}, 1),
        SearchFilter::Create(std::nullopt, {}, {std::vector<Key>{1}}, 2)}) {
    EXPECT_TRUE(absl::IsInvalidArgument(filter.status()));
  }
  EXPECT_TRUE(absl::IsInvalidArgument(
      FindBest({.queries = {}, .k = 1, .effort = kSearchEffortMax + 1}, kWidth,
               {})
          .status()));
}

}  // namespace
}  // namespace paramo
