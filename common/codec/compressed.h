// The codecs that need error feedback: top-k and sign. They encode only pushed
// gradients, so FindCodec does not list them and Codec::encode is null.
// docs/formats/codecs.md has the layouts.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "common/codec/codec.h"

namespace paramo {

inline constexpr uint32_t kCodecTopK = 4;
inline constexpr uint32_t kCodecSign = 5;

// A top-k row keeps at least one of this many values, which bounds the work
// that a byte of a request can cause.
inline constexpr uint32_t kTopKSparsityMax = 4096;
inline constexpr size_t kTopKHeaderBytes = 2;

// Its row_bytes is the maximum. Check EncodedBytes before passing it a row.
const Codec& TopKCodec();
const Codec& SignCodec();

inline absl::StatusOr<const Codec*> FindPushCodec(uint32_t id) {
  if (id == kCodecTopK) return &TopKCodec();
  if (id == kCodecSign) return &SignCodec();
  return FindCodec(id);
}

constexpr size_t TopKRowBytes(size_t k) { return kTopKHeaderBytes + 4 * k; }

// The size of a row in any codec. Reads at most kTopKHeaderBytes of it.
size_t EncodedBytes(const Codec& codec, const void* row, uint32_t dim);

// Keeps the k largest magnitudes; ties go to the lower index.
// Shapes: 1 <= k <= values.size() <= kDimMax; out [TopKRowBytes(k)].
void EncodeTopK(std::span<const float> values, size_t k, uint8_t* out);

// Keeps the signs and the mean magnitude. The rest of the row decodes to zeros.
// Shapes: 1 <= values.size() <= dim; out [SignCodec().row_bytes(dim)].
void EncodeSign(std::span<const float> values, uint32_t dim, uint8_t* out);

}  // namespace paramo
