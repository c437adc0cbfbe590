// Stores bytes in the floats of a row. Each float holds an integer of three
// bytes, the first in its lowest bits, so it is exact and finite.
#pragma once

#include <algorithm>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <span>
#include <string_view>

namespace paramo {

inline constexpr size_t kBytesPerFloat = 3;

constexpr size_t FloatsForBytes(size_t bytes) {
  return (bytes + kBytesPerFloat - 1) / kBytesPerFloat;
}

// Where a float has its integer. Released formats fix the choice: the tables
// of a federation use kBits, and all others kValue.
enum class IntegerIn : uint8_t { kValue, kBits };

// `floats` has room for all bytes; what remains of it is set to zero.
template <IntegerIn kPlace = IntegerIn::kValue>
void PackBytes(std::string_view bytes, std::span<float> floats) {
  const auto to_float = [](int32_t integer) {
    return kPlace == IntegerIn::kValue ? static_cast<float>(integer)
                                       : std::bit_cast<float>(integer);
  };
  const auto* in = reinterpret_cast<const uint8_t*>(bytes.data());
  const size_t whole = bytes.size() / kBytesPerFloat;
  for (size_t i = 0; i < whole; ++i, in += kBytesPerFloat) {
    floats[i] = to_float(in[0] | in[1] << 8 | in[2] << 16);
  }
  std::ranges::fill(floats.subspan(whole), 0.0F);
  if (const size_t rest = bytes.size() % kBytesPerFloat; rest > 0) {
    floats[whole] = to_float(in[0] | (rest > 1 ? in[1] << 8 : 0));
  }
}

// Fills `bytes`. With kValue, a float outside the range of PackBytes gives
// zeros.
template <IntegerIn kPlace = IntegerIn::kValue>
void UnpackBytes(std::span<const float> floats, std::span<char> bytes) {
  const auto integer = [&](size_t i) {
    const float value = floats[i];
    if (kPlace == IntegerIn::kBits) return std::bit_cast<int32_t>(value);
    return value >= 0 && value < 0x1p24F ? static_cast<int32_t>(value) : 0;
  };
  const size_t whole = bytes.size() / kBytesPerFloat;
  for (size_t i = 0; i < whole; ++i) {
    const int32_t value = integer(i);
    std::memcpy(&bytes[i * kBytesPerFloat], &value, kBytesPerFloat);
  }
  if (const size_t rest = bytes.size() % kBytesPerFloat; rest > 0) {
    const int32_t value = integer(whole);
    std::memcpy(&bytes[whole * kBytesPerFloat], &value, rest);
  }
}

}  // namespace paramo
