#include "common/base/sort_by_key.h"

#include <span>
#include <vector>

#include <gtest/gtest.h>

#include "common/base/random.h"

namespace paramo {
namespace {

TEST(SortByKey, EqualsTheStandardSortForAnyDistribution) {
  for (uint64_t seed = 0; seed < 200; ++seed) {
    BitGen random(seed);
    const Key mask = seed % 2 == 0 ? ~Key{0} : random.Next() >> seed % 64;
    std::vector<Key> keys(random.Below(uint64_t{2} << seed % 13));
    for (Key& key : keys) {
      key = (random.Next() & mask) >> (seed % 3 == 0 ? random.Below(64) : 0);
    }
    std::vector<Key> expected = keys;
    std::sort(expected.begin(), expected.end());
    SortByKey(std::span(keys), [](Key key) { return key; });
    ASSERT_EQ(keys, expected) << "seed " << seed;
  }
}

}  // namespace
}  // namespace paramo
