// The keys of a table shard that clients have announced, and eviction skips.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "absl/container/flat_hash_map.h"
#include "common/base/ids.h"

namespace paramo {

// Unlike a pin, this covers a row that is not in memory yet, and lets a row
// move to another slot. Threads: the shard's strand.
class ProtectedKeys {
 public:
  size_t size() const { return counts_.size(); }
  bool Contains(Key key) const { return counts_.contains(key); }

  // Starts to load the keys' entries into the cache.
  [[gnu::always_inline]] void Prefetch(std::span<const Key> keys) const {
    for (const Key key : keys) counts_.prefetch(key);
  }

  // Each Add needs one Remove.
  void Add(Key key) { ++counts_[key]; }
  void Remove(Key key) {
    const auto found = counts_.find(key);
    if (--found->second == 0) counts_.erase(found);
  }

 private:
  absl::flat_hash_map<Key, uint32_t> counts_;
};

}  // namespace paramo
