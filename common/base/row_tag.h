// A row's tag, as its header stores it (docs/formats/row.md).
#pragma once

#include <bit>
#include <cstdint>

namespace paramo {

// A tag is not negative, so its sign makes room for a flag in the lowest bit.
constexpr uint32_t EncodeRowTag(float tag) {
  return std::bit_cast<uint32_t>(tag) << 1;
}

constexpr float DecodeRowTag(uint32_t stored) {
  return std::bit_cast<float>(stored >> 1);
}

}  // namespace paramo
