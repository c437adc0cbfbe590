// Which keys were seen lately, about: a key has one slot, and is forgotten when
// another one takes it. The ghost queue of 2Q (Johnson, Shasha 1994), in two
// bytes per key.
#pragma once

#include <bit>
#include <cstddef>
#include <cstdint>
#include <vector>

#include "common/base/ids.h"
#include "common/base/random.h"

namespace paramo {

// Threads: one at a time.
class RecentKeys {
 public:
  // A key is remembered while about `keys` others come, up to twice as many.
  // Growing forgets all.
  void Reserve(size_t keys) {
    if (tags_.size() < keys) tags_.assign(std::bit_ceil(keys), 0);
  }

  // Whether `key` is known (wrongly once in 2^15): then it is forgotten, else
  // noted. Reserve comes first.
  bool SeenAgain(Key key) {
    const uint64_t hash = Mix64(key);
    const auto tag = static_cast<uint16_t>(hash >> 48 | 1);
    uint16_t& slot = tags_[hash & (tags_.size() - 1)];
    slot = slot == tag ? 0 : tag;
    return slot == 0;
  }

  size_t bytes() const { return tags_.size() * sizeof(uint16_t); }

 private:
  std::vector<uint16_t> tags_;  // 0: none
};

}  // namespace paramo
