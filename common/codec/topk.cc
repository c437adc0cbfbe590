// Top-k rows: k - 1, k ascending indices and k bf16 values, 16 bits each.
#include <algorithm>
#include <bit>
#include <cstring>
#include <functional>
#include <vector>

#include "common/codec/compressed.h"
#include "common/codec/magnitudes.h"

namespace paramo {
namespace {

uint32_t WordAt(const uint8_t* row, size_t index) {
  uint16_t word = 0;
  std::memcpy(&word, row + 2 * index, sizeof(word));
  return word;
}

uint32_t KeptIn(const uint8_t* row) { return WordAt(row, 0) + 1; }

bool IsValidTopK(const uint8_t* row, uint32_t dim) {
  const uint32_t k = KeptIn(row);
  for (size_t i = 1; i < k; ++i) {
    if (WordAt(row, i) >= WordAt(row, i + 1)) return false;
  }
  return WordAt(row, k) < dim && k * kTopKSparsityMax >= dim;
}

bool IsFiniteTopK(const uint8_t* row, uint32_t /*dim*/) {
  const uint32_t k = KeptIn(row);
  return MagnitudesBelow<int16_t, 0x7f80>(row + 2 * (1 + k), k);
}

void DecodeTopK(const uint8_t* row, uint32_t dim, float* out) {
  std::fill_n(out, dim, 0.0F);
  const uint32_t k = KeptIn(row);
  for (size_t i = 1; i <= k; ++i) {
    out[WordAt(row, i)] = std::bit_cast<float>(WordAt(row, k + i) << 16);
  }
}

// Orders as the absolute values do, with NaN last.
uint32_t MagnitudeBits(float value) {
  return std::bit_cast<uint32_t>(value) & 0x7fffffff;
}

// A magnitude that at least k values reach, and usually few more: the k-th
// largest of the maxima of interleaved groups. The pass vectorizes.
uint32_t MagnitudeFloor(std::span<const float> values, size_t k) {
  std::vector<uint32_t> maxima((2 * k + 31) / 32 * 32);
  for (size_t at = 0; at < values.size(); at += maxima.size()) {
    const size_t count = std::min(maxima.size(), values.size() - at);
    for (size_t i = 0; i < count; ++i) {
      maxima[i] = std::max(maxima[i], MagnitudeBits(values[at + i]));
    }
  }
  std::ranges::nth_element(maxima, maxima.begin() + (k - 1), std::greater());
  return maxima[k - 1];
}

}  // namespace

const Codec& TopKCodec() {
  static constexpr Codec kTopK = {
      .id = kCodecTopK,
      .name = "topk",
      .linear = false,
      .unbiased = false,
      .needs_memory = true,
      .in_place = false,
      .error = {},
      .row_bytes = [](uint32_t dim) { return TopKRowBytes(dim); },
      .encode = nullptr,
      .decode = DecodeTopK,
      .encode_scalar = nullptr,
      .decode_scalar = DecodeTopK,
      .valid = IsValidTopK,
      .finite = IsFiniteTopK};
  return kTopK;
}

size_t EncodedBytes(const Codec& codec, const void* row, uint32_t dim) {
  return codec.id == kCodecTopK
             ? TopKRowBytes(KeptIn(static_cast<const uint8_t*>(row)))
             : codec.row_bytes(dim);
}

void EncodeTopK(std::span<const float> values, size_t k, uint8_t* out) {
  static const Codec& bf16 = **FindCodec("bf16");
  const uint32_t floor = MagnitudeFloor(values, k);
  std::vector<uint64_t> ranked;  // the inverted magnitude, then the index
  ranked.reserve(2 * k);
  for (size_t i = 0; i < values.size(); ++i) {
    const uint32_t magnitude = MagnitudeBits(values[i]);
    if (magnitude >= floor) ranked.push_back(uint64_t{~magnitude} << 16 | i);
  }
  std::ranges::nth_element(ranked, ranked.begin() + (k - 1));
  std::vector<uint16_t> words(1 + k, k - 1);
  std::copy_n(ranked.begin(), k, words.begin() + 1);
  std::sort(words.begin() + 1, words.end());
  std::vector<float> kept(k);
  for (size_t i = 0; i < k; ++i) kept[i] = values[words[1 + i]];
  std::memcpy(out, words.data(), 2 * words.size());
  bf16.encode(kept.data(), k, /*seed=*/0, out + 2 * words.size());
}

}  // namespace paramo
