// Stores bytes in the floats of a row. Each float is an integer that holds
// three bytes, the first in its lowest bits, so it is exact and finite.
#pragma once

#include <algorithm>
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

// `floats` has room for all bytes; what remains of it is set to zero.
inline void PackBytes(std::string_view bytes, std::span<float> floats) {
  const auto* in = reinterpret_cast<const uint8_t*>(bytes.data());
  const size_t whole = bytes.size() / kBytesPerFloat;
  for (size_t i = 0; i < whole; ++i, in += kBytesPerFloat) {
    floats[i] = static_cast<float>(in[0] | in[1] << 8 | in[2] << 16);
  }
  std::ranges::fill(floats.subspan(whole), 0.0F);
  if (const size_t rest = bytes.size() % kBytesPerFloat; rest > 0) {
    floats[whole] = static_cast<float>(in[0] | (rest > 1 ? in[1] << 8 : 0));
  }
}

// Fills `bytes`. A float outside the range of PackBytes gives zeros.
inline void UnpackBytes(std::span<const float> floats, std::span<char> bytes) {
  const auto integer = [&](size_t i) {
    const float value = floats[i];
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
