#include "client/core/calls/split.h"

#include <algorithm>
#include <array>
#include <bit>
#include <numeric>
#include <utility>

#include "absl/container/fixed_array.h"
#include "common/routing/routing.h"

namespace paramo::client {
namespace {

struct Entry {
  uint64_t key;
  uint32_t position;
  ShardId shard;  // by GroupByShard
};

// The entries in their order, and as much room to bring them into another.
struct Entries {
  std::span<Entry> now;
  std::span<Entry> next;
};

// Each goes as many places up as others belong before it. More comparisons than
// std::sort makes, but several at a time, and no branch among them that the
// processor could guess wrong.
void SortFew(Entries& entries) {
  // Of equal keys, from a place on.
  std::array<uint8_t, Split::kFewKeys> taken{};
  for (const Entry& entry : entries.now) {
    size_t before = 0;
    for (const Entry& other : entries.now) before += other.key < entry.key;
    entries.next[before + taken[before]++] = entry;
  }
  std::swap(entries.now, entries.next);
}

constexpr int kDigitBits = 11;

// Returns the bits in which any two keys differ.
uint64_t FindDifferingBits(std::span<const Entry> entries) {
  uint64_t differs = 0;
  for (const Entry& entry : entries) differs |= entry.key ^ entries[0].key;
  return differs;
}

// A radix sort by the digits that cover `bits`, the lowest of them first.
void SortByBits(uint64_t bits, Entries& entries) {
  constexpr uint64_t kDigits = uint64_t{1} << kDigitBits;
  while (bits != 0) {
    const int low = std::countr_zero(bits);
    bits &= ~((kDigits - 1) << low);
    const auto digit = [low](const Entry& entry) {
      return entry.key >> low & (kDigits - 1);
    };
    std::array<uint32_t, kDigits + 1> begins{};
    for (const Entry& entry : entries.now) ++begins[digit(entry) + 1];
    std::partial_sum(begins.begin(), begins.end(), begins.begin());
    for (const Entry& entry : entries.now) {
      entries.next[begins[digit(entry)]++] = entry;
    }
    std::swap(entries.now, entries.next);
  }
}

// Leaves the entries of each shard in the order they are in.
void GroupByShard(TableId table, uint32_t shard_count, Entries& entries) {
  absl::InlinedVector<uint32_t, kShardsDefault + 1> begins(shard_count + 1, 0);
  for (Entry& entry : entries.now) {
    entry.shard = ShardOf(table, entry.key, shard_count);
    ++begins[entry.shard + 1];
  }
  std::partial_sum(begins.begin(), begins.end(), begins.begin());
  for (const Entry& entry : entries.now) {
    entries.next[begins[entry.shard]++] = entry;
  }
  std::swap(entries.now, entries.next);
}

// An insertion sort within each shard. Gives up after as many moves as there
// are entries. Equal keys keep their order in either case.
bool TryFinishSorting(std::span<Entry> entries) {
  size_t moves = 0;
  for (size_t i = 1; i < entries.size(); ++i) {
    const Entry entry = entries[i];
    if (entries[i - 1].key <= entry.key) continue;
    size_t to = i;
    for (; to > 0 && entries[to - 1].shard == entry.shard &&
           entries[to - 1].key > entry.key;
         --to) {
      entries[to] = entries[to - 1];
    }
    entries[to] = entry;
    moves += i - to;
    if (moves > entries.size()) return false;
  }
  return true;
}

// Sets the shards, and returns whether the entries are already sorted, as the
// keys of a plan are. Other keys usually fail among the first few.
bool TryKeepOrder(TableId table, uint32_t shard_count,
                  std::span<Entry> entries) {
  Entry last = {};
  for (Entry& entry : entries) {
    entry.shard = ShardOf(table, entry.key, shard_count);
    if (std::pair(entry.shard, entry.key) < std::pair(last.shard, last.key)) {
      return false;
    }
    last = entry;
  }
  return true;
}

// Sorts by shard, and within a shard by key.
void SortMany(TableId table, uint32_t shard_count, Entries& entries) {
  if (TryKeepOrder(table, shard_count, entries.now)) return;
  const uint64_t differs = FindDifferingBits(entries.now);
  if (std::popcount(differs) > 3 * kDigitBits) {
    // If the keys are hashes, few of a shard's keys share their highest bits.
    const int needed = std::bit_width(2 * entries.now.size() / shard_count);
    const int bits = needed <= kDigitBits ? kDigitBits : 2 * kDigitBits;
    const int low = std::bit_width(differs) - bits;
    SortByBits(differs >> low << low, entries);
    GroupByShard(table, shard_count, entries);
    if (TryFinishSorting(entries.now)) return;
  }
  SortByBits(differs, entries);
  GroupByShard(table, shard_count, entries);
}

template <typename KeyAt>
Split SplitBy(TableId table, uint32_t n, uint32_t shard_count,
              const KeyAt& key_at) {
  // Unlike a vector, it is not cleared.
  absl::FixedArray<Entry, 2 * Split::kFewKeys> memory(size_t{2} * n);
  Entries entries = {{memory.data(), n}, {memory.data() + n, n}};
  bool ascending = true;
  for (uint32_t i = 0; i < n; ++i) {
    entries.now[i] = {key_at(i), i, 0};
    ascending &= i == 0 || entries.now[i - 1].key <= entries.now[i].key;
  }
  if (ascending || n <= Split::kFewKeys) {
    if (!ascending) SortFew(entries);
    GroupByShard(table, shard_count, entries);
  } else {
    SortMany(table, shard_count, entries);
  }
  const bool duplicates =
      std::adjacent_find(entries.now.begin(), entries.now.end(),
                         [](const Entry& a, const Entry& b) {
                           return a.key == b.key;
                         }) != entries.now.end();

  Split split;
  split.order.resize(n);
  std::transform(entries.now.begin(), entries.now.end(), split.order.begin(),
                 [](const Entry& entry) { return entry.position; });
  if (duplicates) split.starts.resize(size_t{n} + 1);
  uint32_t* starts = split.starts.data();
  ShardRun* run = nullptr;
  uint32_t distinct = 0;
  for (uint32_t i = 0; i < n; ++i) {
    const Entry& entry = entries.now[i];
    if (run == nullptr || run->shard != entry.shard) {
      run = &split.runs.emplace_back(ShardRun{entry.shard, distinct, distinct});
    }
    // Without a branch: duplicates of skewed keys are unpredictable.
    if (duplicates) starts[distinct] = i;
    distinct += i == 0 || entry.key != entries.now[i - 1].key;
    run->end = distinct;
  }
  if (duplicates) {
    starts[distinct] = n;
    split.starts.resize(size_t{distinct} + 1);
  }
  return split;
}

}  // namespace

Split SplitKeys(TableId table, std::span<const uint64_t> keys,
                uint32_t shard_count) {
  return SplitBy(table, static_cast<uint32_t>(keys.size()), shard_count,
                 [&](uint32_t i) { return keys[i]; });
}

Split SplitBlocks(TableId table, uint32_t blocks, uint32_t shard_count) {
  return SplitBy(table, blocks, shard_count,
                 [](uint32_t i) { return uint64_t{i}; });
}

}  // namespace paramo::client
