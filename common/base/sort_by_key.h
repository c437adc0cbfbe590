// An in-place radix sort for 64-bit keys (American flag sort: McIlroy, Bostic
// and McIlroy 1993).
#pragma once

#include <algorithm>
#include <array>
#include <bit>
#include <cstddef>
#include <span>
#include <utility>

#include "common/base/ids.h"

namespace paramo {

// Sorts by key_of(item). Items with equal keys end up in any order.
// Cost: a few passes for each factor of 256 in the number of hashed keys.
template <typename Item, typename KeyOf>
// NOLINTNEXTLINE(misc-no-recursion): each level takes at least four bits
void SortByKey(std::span<Item> items, KeyOf key_of) {
  const auto before = [&](const Item& a, const Item& b) {
    return key_of(a) < key_of(b);
  };
  if (items.size() < 16) return std::sort(items.begin(), items.end(), before);
  if (std::is_sorted(items.begin(), items.end(), before)) return;
  Key differing = 0;
  for (const Item& item : items) differing |= key_of(item) ^ key_of(items[0]);
  const int bits = std::min(8, 63 - std::countl_zero(items.size()));
  const int shift = std::max(0, 64 - std::countl_zero(differing) - bits);
  const size_t buckets = size_t{1} << bits;
  const auto bucket_of = [&](const Item& item) {
    return key_of(item) >> shift & (buckets - 1);
  };

  std::array<size_t, 256> next = {};
  std::array<size_t, 256> end = {};
  for (const Item& item : items) ++end[bucket_of(item)];
  for (size_t i = 1; i < buckets; ++i) end[i] += next[i] = end[i - 1];
  // Each swap puts one item into its bucket. Consecutive swaps do not depend on
  // each other, so their cache misses overlap.
  for (size_t bucket = 0, begin = 0; bucket < buckets; begin = end[bucket++]) {
    while (next[bucket] < end[bucket]) {
      for (size_t i = next[bucket]; i < end[bucket]; ++i) {
        std::swap(items[i], items[next[bucket_of(items[i])]++]);
      }
    }
    SortByKey(items.subspan(begin, end[bucket] - begin), key_of);
  }
}

// Sorts the keys and removes duplicates.
template <typename Keys>
void SortDistinct(Keys& keys) {
  SortByKey(std::span(keys), [](Key key) { return key; });
  keys.erase(std::unique(keys.begin(), keys.end()), keys.end());
}

}  // namespace paramo
