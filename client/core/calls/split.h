// Step 0 of the data path: the keys of a call, grouped by shard.
#pragma once

#include <cstdint>
#include <span>
#include "absl/container/inlined_vector.h"
#include "common/base/ids.h"
#include "common/base/limits.h"

namespace paramo::client {

// The distinct keys [begin, end) of a Split that belong to one shard.
struct ShardRun {
  ShardId shard = 0;
  uint32_t begin = 0;
  uint32_t end = 0;
};

// Positions of the caller's keys in the order they are sent: by shard, within
// a shard by key, equal keys in the order given.
//
//   keys    9 4 9 7          (all on one shard)
//   order   1 3 0 2          positions
//   starts  0 1 2 4          distinct key u has order[starts[u] .. starts[u+1])
//
// Without duplicates `starts` is empty and distinct key u is order[u].
struct Split {
  // A call of so few keys asks for no memory to be split.
  static constexpr size_t kFewKeys = 64;

  absl::InlinedVector<ShardRun, kShardsDefault> runs;  // touched, ascending
  absl::InlinedVector<uint32_t, kFewKeys> order;
  absl::InlinedVector<uint32_t, kFewKeys + 1> starts;
  bool in_order = false;  // distinct key u is at position u

  // Position of the first occurrence of distinct key `u`.
  uint32_t First(uint32_t u) const {
    return order[starts.empty() ? u : starts[u]];
  }
  // All its occurrences, in the order given.
  std::span<const uint32_t> Positions(uint32_t u) const {
    if (starts.empty()) return {&order[u], 1};
    return {&order[starts[u]], starts[u + 1] - starts[u]};
  }
};

// Shapes: keys [n], n < 2^32, any order; sorted ones are not sorted again.
// Cost:   about 20 ns per key; 5 when they are sorted.
Split SplitKeys(TableId table, std::span<const uint64_t> keys,
                uint32_t shard_count);

// Keys 0, 1, ..., blocks - 1: a dense tensor.
Split SplitBlocks(TableId table, uint32_t blocks, uint32_t shard_count);

}  // namespace paramo::client
