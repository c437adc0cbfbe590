#include "server/table/value_format.h"

#include <bit>
#include <cmath>
#include <cstring>

namespace paramo {
namespace {

constexpr uint32_t kSign = 0x80000000;
constexpr uint32_t kF16Largest = std::bit_cast<uint32_t>(65504.0F);
constexpr uint32_t kBf16Largest = 0x7f7f0000;
constexpr uint32_t kF32Largest = 0x7f7fffff;

// The finalizer of MurmurHash3, which compilers vectorize.
uint32_t RandomBits(uint64_t seed, uint32_t index) {
  uint32_t bits = static_cast<uint32_t>(seed) + index * 0x9e3779b9;
  bits = (bits ^ bits >> 16) * 0x85ebca6b;
  bits = (bits ^ bits >> 13 ^ static_cast<uint32_t>(seed >> 32)) * 0xc2b2ae35;
  return bits ^ bits >> 16;
}

// Adds random bits below the last place that is kept, and truncates.
template <int kDroppedBits>
uint32_t RoundMagnitude(uint32_t bits, uint32_t random) {
  constexpr uint32_t kDropped = (uint32_t{1} << kDroppedBits) - 1;
  return (bits + (random & kDropped)) & ~kDropped;
}

// Below its smallest normal number, f16 has the spacing of the binade above, so
// such a value is rounded there.
float RoundToF16(float value, uint32_t random) {
  constexpr float kSmallestNormal = 0x1p-14F;
  const float magnitude = std::fabs(value);
  const float offset = magnitude < kSmallestNormal ? kSmallestNormal : 0.0F;
  const uint32_t rounded =
      RoundMagnitude<13>(std::bit_cast<uint32_t>(magnitude + offset), random);
  return std::copysign(std::bit_cast<float>(rounded) - offset, value);
}

}  // namespace

const Codec& CodecOf(Storage storage) {
  if (storage == Storage::kF32) return F32();
  return **FindCodec(storage == Storage::kF16 ? "f16" : "bf16");
}

bool FitsStorage(Storage storage, const float* values, uint32_t dim) {
  const uint32_t largest = storage == Storage::kF16    ? kF16Largest
                           : storage == Storage::kBf16 ? kBf16Largest
                                                       : kF32Largest;
  const auto* bytes = reinterpret_cast<const char*>(values);
  uint32_t outside = 0;
  for (uint32_t i = 0; i < dim; ++i) {
    uint32_t bits = 0;
    std::memcpy(&bits, bytes + size_t{i} * sizeof(bits), sizeof(bits));
    outside |= (bits & ~kSign) > largest ? 1 : 0;
  }
  return outside == 0;
}

void RoundStochastically(Storage storage, uint64_t seed, float* values,
                         uint32_t dim) {
  if (storage == Storage::kF16) {
    for (uint32_t i = 0; i < dim; ++i) {
      values[i] = RoundToF16(values[i], RandomBits(seed, i));
    }
    return;
  }
  for (uint32_t i = 0; i < dim; ++i) {
    values[i] = std::bit_cast<float>(RoundMagnitude<16>(
        std::bit_cast<uint32_t>(values[i]), RandomBits(seed, i)));
  }
}

}  // namespace paramo
