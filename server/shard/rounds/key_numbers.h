// Numbers the distinct pairs of table and key from 0, in order of arrival.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "common/base/ids.h"
#include "common/mem/arena.h"

namespace paramo {

// A hash table with linear probing. Threads: one at a time.
class KeyNumbers {
 public:
  static constexpr uint32_t kNone = ~uint32_t{0};

  // Makes room for `more` pairs, which Add requires.
  void Reserve(size_t more);

  // Both write `numbers` [keys.size()]. Find gives kNone for an unknown pair.
  void Add(TableId table, std::span<const Key> keys, uint32_t* numbers);
  void Find(TableId table, std::span<const Key> keys, uint32_t* numbers) const;

  size_t size() const { return size_; }
  Key key(uint32_t number) const { return keys_[number]; }

 private:
  // The slot that has the pair, or the empty one where it belongs.
  size_t SlotOf(TableId table, Key key) const;

  Arena arena_;                // holds the three arrays
  std::span<uint32_t> slots_;  // numbers; the size is a power of two
  Key* keys_ = nullptr;        // by number, as is the next
  TableId* tables_ = nullptr;
  uint32_t size_ = 0;
};

}  // namespace paramo
