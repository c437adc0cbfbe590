// Sign rows: a scale, the number of values, and one bit for each. This is the
// scaled sign of EF-signSGD (Karimireddy et al. 2019), per row.
#include <algorithm>
#include <array>
#include <cmath>
#include <cstring>
#include <numeric>

#include "common/codec/compressed.h"

namespace paramo {
namespace {

struct SignHeader {
  float scale;
  uint32_t count;
};

// The eight signs of each byte.
constexpr auto kSigns = [] {
  std::array<std::array<float, 8>, 256> signs = {};
  for (size_t byte = 0; byte < signs.size(); ++byte) {
    for (size_t i = 0; i < 8; ++i) signs[byte][i] = (byte >> i & 1) ? -1 : 1;
  }
  return signs;
}();

SignHeader SignHeaderOf(const uint8_t* row) {
  SignHeader header = {};
  std::memcpy(&header, row, sizeof(header));
  return header;
}

size_t SignRowBytes(uint32_t dim) { return sizeof(SignHeader) + (dim + 7) / 8; }

// A NaN scale marks a non-finite gradient, which the table's policy handles.
bool IsValidSign(const uint8_t* row, uint32_t dim) {
  const auto [scale, count] = SignHeaderOf(row);
  return count >= 1 && count <= dim && !std::signbit(scale) &&
         !std::isinf(scale);
}

bool IsFiniteSign(const uint8_t* row, uint32_t /*dim*/) {
  return std::isfinite(SignHeaderOf(row).scale);
}

void DecodeSign(const uint8_t* row, uint32_t dim, float* out) {
  const auto [scale, count] = SignHeaderOf(row);
  const uint8_t* bits = row + sizeof(SignHeader);
  size_t at = 0;
  for (; at + 8 <= count; at += 8) {
    std::memcpy(out + at, &kSigns[bits[at / 8]], sizeof(kSigns[0]));
  }
  for (; at < count; ++at) out[at] = kSigns[bits[at / 8]][at % 8];
  for (size_t i = 0; i < count; ++i) out[i] *= scale;
  std::fill(out + count, out + dim, 0.0F);
}

}  // namespace

const Codec& SignCodec() {
  static constexpr Codec kSignCodec = {.id = kCodecSign,
                                       .name = "sign",
                                       .linear = false,
                                       .unbiased = false,
                                       .needs_memory = true,
                                       .in_place = false,
                                       .error = {},
                                       .row_bytes = SignRowBytes,
                                       .encode = nullptr,
                                       .decode = DecodeSign,
                                       .encode_scalar = nullptr,
                                       .decode_scalar = DecodeSign,
                                       .valid = IsValidSign,
                                       .finite = IsFiniteSign};
  return kSignCodec;
}

void EncodeSign(std::span<const float> values, uint32_t dim, uint8_t* out) {
  const double sum = std::transform_reduce(
      values.begin(), values.end(), 0.0, std::plus(),
      [](float value) { return double{std::abs(value)}; });
  const SignHeader header = {
      std::isfinite(sum) ? static_cast<float>(sum / values.size()) : NAN,
      static_cast<uint32_t>(values.size())};
  std::memset(out, 0, SignRowBytes(dim));
  std::memcpy(out, &header, sizeof(header));
  for (size_t at = 0; at < values.size(); at += 8) {
    uint32_t byte = 0;
    for (size_t i = 0; i < 8 && at + i < values.size(); ++i) {
      byte |= uint32_t{std::signbit(values[at + i])} << i;
    }
    out[sizeof(header) + at / 8] = byte;
  }
}

}  // namespace paramo
