#include "server/shard/rounds/key_numbers.h"

#include <algorithm>
#include <bit>
#include <span>
#include <utility>

namespace paramo {
namespace {

// One multiplication is enough, because routing has chosen a shard's keys by
// another hash.
inline uint64_t HashOfPair(TableId table, Key key) {
  const auto product =
      static_cast<unsigned __int128>(key + table * 0xd6e8feb86659fd93ULL) *
      0x9e3779b97f4a7c15ULL;
  const auto folded = static_cast<uint64_t>(product ^ (product >> 64));
  return folded ^ (folded >> 32);
}

}  // namespace

inline size_t KeyNumbers::SlotOf(TableId table, Key key) const {
  const size_t mask = slots_.size() - 1;
  for (size_t slot = HashOfPair(table, key) & mask;; slot = (slot + 1) & mask) {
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
  const size_t slots = std::bit_ceil(needed);
  const size_t capacity = slots / kSlotsPerKey;
  const Arena old =
      std::exchange(arena_, Arena(Arena::BytesOf<uint32_t>(slots) +
                                  Arena::BytesOf<Key>(capacity) +
                                  Arena::BytesOf<TableId>(capacity)));
  const Key* keys = std::exchange(keys_, arena_.Take<Key>(capacity));
  const TableId* tables =
      std::exchange(tables_, arena_.Take<TableId>(capacity));
  std::copy_n(keys, size_, keys_);
  std::copy_n(tables, size_, tables_);
  slots_ = {arena_.Take<uint32_t>(slots), slots};
  std::ranges::fill(slots_, kNone);
  for (uint32_t number = 0; number < size_; ++number) {
    slots_[SlotOf(tables_[number], keys_[number])] = number;
  }
}

void KeyNumbers::Add(TableId table, std::span<const Key> keys,
                     uint32_t* numbers) {
  uint32_t size = size_;
  for (const Key key : keys) {
    uint32_t& number = slots_[SlotOf(table, key)];
    if (number == kNone) {
      keys_[size] = key;
      tables_[size] = table;
      number = size++;
    }
    *numbers++ = number;
  }
  size_ = size;
}

void KeyNumbers::Find(TableId table, std::span<const Key> keys,
                      uint32_t* numbers) const {
  for (const Key key : keys) {
    *numbers++ = slots_.empty() ? kNone : slots_[SlotOf(table, key)];
  }
}

}  // namespace paramo
