#include "common/store/runs/key_filter.h"

#include <gtest/gtest.h>

namespace paramo {
namespace {

constexpr Key kFilterKeys = 100'000;

KeyFilter FilterOfKeysBelow(Key keys, size_t bytes) {
  KeyFilter filter(bytes);
  for (Key key = 0; key < keys; ++key) filter.Add(KeyFilter::HashOf(key));
  return filter;
}

double AcceptedFraction(const KeyFilter& filter, Key first, Key keys) {
  double accepted = 0;
  for (Key key = first; key < first + keys; ++key) {
    accepted += filter.MayContain(KeyFilter::HashOf(key)) ? 1 : 0;
  }
  return accepted / static_cast<double>(keys);
}

TEST(KeyFilter, AcceptsEveryAddedKeyAfterAnyNumberOfFolds) {
  for (const size_t bytes : {0, 32, 70, 170, 224, 300, 1250, 4096, 30'000}) {
    const Key keys = bytes / 2 + 1;
    KeyFilter filter = FilterOfKeysBelow(keys, bytes);
    for (int folds = 0; folds < 12; ++folds) {
      ASSERT_EQ(AcceptedFraction(filter, 0, keys), 1)
          << bytes << " bytes, " << folds << " folds";
      filter = filter.Folded();
    }
    EXPECT_EQ(filter.bytes(), 32U);
  }
}

TEST(KeyFilter, HasTheDocumentedFalsePositiveRates) {
  for (const auto& [bits, rate] :
       {std::pair(16, 0.0013), {10, 0.013}, {5, 0.2}}) {
    const KeyFilter filter =
        FilterOfKeysBelow(kFilterKeys, kFilterKeys * bits / 8);
    EXPECT_NEAR(AcceptedFraction(filter, kFilterKeys, 1'000'000), rate,
                rate / 4)
        << bits << " bits per key";
  }
}

TEST(KeyFilter, FoldedFilterHasTheRateOfHalfTheBits) {
  const KeyFilter full = FilterOfKeysBelow(kFilterKeys, kFilterKeys * 20 / 8);
  const KeyFilter half = full.Folded();
  EXPECT_EQ(half.bytes(), full.bytes() / 2);
  EXPECT_NEAR(AcceptedFraction(half, kFilterKeys, 1'000'000), 0.013, 0.003);
}

}  // namespace
}  // namespace paramo
