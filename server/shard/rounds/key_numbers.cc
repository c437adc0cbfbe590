#include "server/shard/rounds/key_numbers.h"

#include <algorithm>
#include <bit>

#include "common/base/random.h"

namespace paramo {

inline size_t KeyNumbers::SlotOf(TableId table, Key key) const {
  const size_t mask = slots_.size() - 1;
  size_t slot = Mix64(key + table * 0xd6e8feb86659fd93ULL) & mask;
  for (;; slot = (slot + 1) & mask) {
    const uint32_t number = slots_[slot];
    if (number == kNone || (keys_[number] == key && tables_[number] == table)) {
      return slot;
    }
  }
}

void KeyNumbers::Reserve(size_t more) {
  // A collision costs a mispredicted branch, which is most of a lookup.
  constexpr size_t kSlotsPerKey = 3;
  const size_t needed = kSlotsPerKey * (size() + more);
  if (needed <= slots_.size()) return;
  slots_.assign(std::bit_ceil(needed), kNone);
  keys_.reserve(slots_.size() / kSlotsPerKey);
  tables_.reserve(keys_.capacity());
  for (size_t number = 0; number < size(); ++number) {
    slots_[SlotOf(tables_[number], keys_[number])] = number;
  }
}

void KeyNumbers::Add(TableId table, absl::Span<const Key> keys,
                     uint32_t* numbers) {
  for (const Key key : keys) {
    uint32_t& number = slots_[SlotOf(table, key)];
    if (number == kNone) {
      number = size();
      keys_.push_back(key);
      tables_.push_back(table);
    }
    *numbers++ = number;
  }
}

void KeyNumbers::Find(TableId table, absl::Span<const Key> keys,
                      uint32_t* numbers) const {
  for (const Key key : keys) {
    *numbers++ = slots_.empty() ? kNone : slots_[SlotOf(table, key)];
  }
}

}  // namespace paramo
