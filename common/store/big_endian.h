// Integers in RocksDB keys are big-endian, so that bytes sort as numbers do.
#pragma once

#include <cstddef>

namespace paramo {

template <typename Int>
void StoreBigEndian(Int value, char* to) {
  for (size_t i = 0; i < sizeof(Int); ++i) {
    to[i] = static_cast<char>(value >> (8 * (sizeof(Int) - 1 - i)));
  }
}

template <typename Int>
Int LoadBigEndian(const char* from) {
  Int value = 0;
  for (size_t i = 0; i < sizeof(Int); ++i) {
    value = value << 8 | static_cast<unsigned char>(from[i]);
  }
  return value;
}

}  // namespace paramo
