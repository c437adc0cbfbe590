// Counting and finding the uses of keys agree with a plain map.
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdint>
#include <map>
#include <vector>

#include "common/base/random.h"
#include "worker/data/uses/key_counter.h"
#include "worker/data/uses/key_parts.h"
#include "worker/data/uses/uses_index.h"

namespace paramo {
namespace {

// A few keys are frequent, among them 0, and most keys occur once.
std::vector<uint64_t> DrawSkewedKeys(uint64_t seed, size_t count) {
  BitGen random(seed);
  std::vector<uint64_t> keys(count);
  for (uint64_t& key : keys) key = random.Next() >> (random.Next() % 64);
  return keys;
}

std::map<uint64_t, uint64_t> CountInParts(const std::vector<uint64_t>& keys,
                                          size_t keys_in_memory,
                                          uint64_t parts) {
  KeyCounter counter(::testing::TempDir(), keys_in_memory);
  EXPECT_TRUE(counter.Add(keys).ok());
  const uint64_t bound = counter.Seal().value();
  std::vector<KeyCount> all;
  for (uint64_t part = 0; part < parts; ++part) {
    const auto counts = counter.TakePart(part, parts).value();
    EXPECT_TRUE(std::ranges::all_of(counts, [&](const KeyCount& count) {
      return PartOfKey(count.key, parts) == part;
    }));
    all.insert(all.end(), counts.begin(), counts.end());
  }
  EXPECT_LE(all.size(), bound);
  EXPECT_TRUE(std::ranges::is_sorted(
      all, {}, [](const KeyCount& count) { return Mix64(count.key); }));
  std::map<uint64_t, uint64_t> found;
  for (const auto [key, uses] : all) found[key] = uses;
  EXPECT_EQ(found.size(), all.size());
  return found;
}

TEST(KeyCounter, CountsLikeAMapWithAnyMemoryAndAnyNumberOfParts) {
  for (const size_t count : {0, 1, 3000}) {
    const std::vector<uint64_t> keys = DrawSkewedKeys(count, count);
    std::map<uint64_t, uint64_t> expected;
    for (const uint64_t key : keys) ++expected[key];
    for (const size_t memory : {1, 100, 10000}) {
      for (const uint64_t parts : {1, 7, 200}) {
        EXPECT_EQ(CountInParts(keys, memory, parts), expected)
            << count << " keys, " << memory << " in memory, " << parts;
      }
    }
  }
}

TEST(KeyCounter, MergesRunsFromItsFile) {
  std::vector<uint64_t> keys(600'000);  // 9.6 MB of runs
  for (size_t i = 0; i < keys.size(); ++i) keys[i] = i % 100'000;
  const auto counts = CountInParts(keys, /*keys_in_memory=*/30'000, 5);
  EXPECT_EQ(counts.size(), 100'000);
  EXPECT_TRUE(std::ranges::all_of(
      counts, [](const auto& count) { return count.second == 6; }));
}

TEST(KeyCounter, NamesTheCacheIfItCannotWrite) {
  KeyCounter counter("/nonexistent", /*keys_in_memory=*/1 << 16);
  std::vector<uint64_t> keys(1 << 19);
  for (size_t i = 0; i < keys.size(); ++i) keys[i] = i;
  EXPECT_NE(counter.Add(keys).message().find("--cache-dir"), std::string::npos);
}

TEST(UsesIndex, FindsEveryListedKeyAndLeavesOtherKeys) {
  constexpr KeyUses kUntouched = {-1, -1, -1};
  // The larger index moves to its file.
  for (const uint64_t count : {0, 10, 120'000}) {
    constexpr uint64_t kParts = 9;
    std::vector<std::vector<UsedKey>> parts(kParts);
    std::vector<uint64_t> keys;
    std::vector<KeyUses> expected;
    for (uint64_t key = 0; key < count + 100; ++key) {
      const KeyUses uses = {1.0f + key % 3, 5.0f * (key % 2), 0.5f * (key % 2)};
      const bool is_added = key < count;
      if (is_added) parts[PartOfKey(key, kParts)].push_back({key, uses});
      keys.push_back(key);
      expected.push_back(is_added && uses != KeyUses() ? uses : kUntouched);
    }
    UsesIndex index(::testing::TempDir(), kParts);
    for (const auto& part : parts) ASSERT_TRUE(index.AddPart(part).ok());
    std::vector<KeyUses> found(keys.size(), kUntouched);
    ASSERT_TRUE(index.Find(keys, found).ok());
    EXPECT_TRUE(found == expected) << count;
  }
}

}  // namespace
}  // namespace paramo
