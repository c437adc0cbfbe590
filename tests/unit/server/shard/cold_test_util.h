// Helpers for tests of a shard that evicts rows.
#pragma once

#include <vector>

#include "tests/unit/server/shard/shard_harness.h"

namespace paramo {

inline constexpr size_t kColdRowBytes = 48;  // of dim 3, sgd

inline void SetBudget(ShardHarness& h, size_t rows) {
  h.SetTable([&](v1::TableSpec& spec) {
    spec.set_memory_budget(rows * kColdRowBytes * kShardCount);
  });
}

inline void AnnounceTo(ShardHarness& h, const std::vector<Key>& keys,
                       uint64_t sequence = 1, uint64_t sender = 1) {
  static Budget memory(size_t{1} << 20);
  h.shard().Post([&] {
    h.shard().Announce({.sender = sender,
                        .sequence = sequence,
                        .keep = 2,
                        .parts = {{kTable, keys}, {kTable + 99, keys}},
                        .memory = &memory});
  });
}

}  // namespace paramo
