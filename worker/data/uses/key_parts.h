// Divides keys into parts by their hashes, so that one part fits in memory.
// Stored lists of uses depend on this formula (docs/formats/model.md).
#pragma once

#include <cstdint>

#include "common/base/random.h"

namespace paramo {

// Maps `hash` to [0, count), and keeps the order of hashes.
inline uint64_t ScaleHash(uint64_t hash, uint64_t count) {
  return static_cast<unsigned __int128>(hash) * count >> 64;
}

inline uint64_t PartOfKey(uint64_t key, uint64_t parts) {
  return ScaleHash(Mix64(key), parts);
}

// Spreads the keys of any one part evenly over [0, slots), in their order.
inline uint64_t SlotInPart(uint64_t key, uint64_t parts, uint64_t slots) {
  return ScaleHash(Mix64(key) * parts, slots);
}

}  // namespace paramo
