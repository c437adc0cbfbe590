#include "common/tensor_file/array_reader.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>
#include <cstring>
#include <limits>
#include <span>

#include "common/base/check.h"
#include "common/base/limits.h"
#include "common/base/resources.h"
#include "common/base/status.h"
#include "common/codec/codec.h"

namespace paramo {
namespace {

using Kind = ArrayHeader::Kind;

constexpr uint64_t kLoadStepBytes = 4 << 20;

// For integers and float64.
float ToFloat(Kind kind, uint64_t bits) {
  switch (kind) {
    case Kind::kSigned:
      return static_cast<float>(static_cast<int64_t>(bits));
    case Kind::kUnsigned:
      return static_cast<float>(bits);
    default:
      return static_cast<float>(std::bit_cast<double>(bits));
  }
}

// For a finite 8-bit float with a sign.
float MinifloatToFloat(int byte, int mantissa_bits) {
  const int one = 1 << mantissa_bits;
  const int bias = (1 << (6 - mantissa_bits)) - 1;
  const int exponent = (byte & 0x7f) >> mantissa_bits;
  const int digits = byte % one + (exponent == 0 ? 0 : one);
  const float magnitude = std::ldexp(
      static_cast<float>(digits), std::max(exponent, 1) - bias - mantissa_bits);
  return byte < 0x80 ? magnitude : -magnitude;
}

float ByteToFloat(Kind kind, int byte) {
  constexpr float kNan = std::numeric_limits<float>::quiet_NaN();
  constexpr float kInfinity = std::numeric_limits<float>::infinity();
  const int magnitude = byte & 0x7f;
  switch (kind) {
    case Kind::kE4M3:
      return magnitude == 0x7f ? kNan : MinifloatToFloat(byte, 3);
    case Kind::kE5M2:
      if (magnitude == 0x7c) return byte < 0x80 ? kInfinity : -kInfinity;
      return magnitude > 0x7c ? kNan : MinifloatToFloat(byte, 2);
    case Kind::kE8M0:
      return byte == 0xff ? kNan : std::ldexp(1.0f, byte - 127);
    case Kind::kSigned:
      return static_cast<int8_t>(byte);
    default:
      return static_cast<float>(byte);
  }
}

void DecodeBytes(Kind kind, const std::string& bytes, std::span<float> values) {
  std::array<float, 256> decoded;
  for (int byte = 0; byte < 256; ++byte)
    decoded[byte] = ByteToFloat(kind, byte);
  const auto* data = reinterpret_cast<const uint8_t*>(bytes.data());
  for (float& value : values) value = decoded[*data++];
}

// For floats of 2 or 4 bytes, whose codecs convert them with SIMD.
absl::Status DecodeFloats(const ArrayHeader& header, const std::string& bytes,
                          std::span<float> values) {
  const char* half = header.kind == Kind::kBfloat ? "bf16" : "f16";
  PARAMO_ASSIGN_OR_RETURN(const Codec* codec,
                          FindCodec(header.element_bytes == 2 ? half : "f32"));
  const auto* data = reinterpret_cast<const uint8_t*>(bytes.data());
  for (size_t at = 0; at < values.size(); at += kDimMax) {
    const size_t count = std::min<size_t>(kDimMax, values.size() - at);
    codec->decode(data + at * header.element_bytes, count, &values[at]);
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status ArrayReader::Read(std::span<float> values) {
  if (header_.is_float() && header_.element_bytes == sizeof(float) &&
      !header_.big_endian && !header_.column_major) {
    PARAMO_CHECK(values.size() <= header_.elements - position_);
    position_ += values.size();
    return source_({reinterpret_cast<char*>(values.data()),
                    values.size() * sizeof(float)});
  }
  PARAMO_RETURN_IF_ERROR(Fill(values.size()));
  if (header_.element_bytes == 1) {
    DecodeBytes(header_.kind, buffer_, values);
    return absl::OkStatus();
  }
  if (header_.is_float() && header_.element_bytes <= sizeof(float)) {
    return DecodeFloats(header_, buffer_, values);
  }
  for (size_t i = 0; i < values.size(); ++i) {
    values[i] = ToFloat(header_.kind, BitsAt(i));
  }
  return absl::OkStatus();
}

absl::Status ArrayReader::Read(std::span<uint64_t> keys) {
  PARAMO_CHECK(header_.is_integer());
  PARAMO_RETURN_IF_ERROR(Fill(keys.size()));
  for (size_t i = 0; i < keys.size(); ++i) keys[i] = BitsAt(i);
  return absl::OkStatus();
}

absl::Status ArrayReader::Fill(size_t count) {
  PARAMO_CHECK(count <= header_.elements - position_);
  const size_t width = header_.element_bytes;
  buffer_.resize(count * width);
  PARAMO_RETURN_IF_ERROR(header_.column_major ? GatherColumnMajor(count)
                                              : source_(std::span(buffer_)));
  position_ += count;
  if (header_.big_endian) {
    for (auto at = buffer_.begin(); at != buffer_.end(); at += width) {
      std::reverse(at, at + width);
    }
  }
  return absl::OkStatus();
}

absl::Status ArrayReader::GatherColumnMajor(size_t count) {
  if (position_ == 0 && header_.bytes() > AvailableMemory() / 3) {
    return absl::ResourceExhaustedError(
        header_.ToString() +
        " is in Fortran order and too large to transpose in memory; save it "
        "with numpy.ascontiguousarray");
  }
  // Growing in steps keeps a false size in the header from allocating memory.
  while (whole_.size() < header_.bytes()) {
    const size_t loaded = whole_.size();
    whole_.resize(std::min(header_.bytes(), loaded + kLoadStepBytes));
    PARAMO_RETURN_IF_ERROR(source_(std::span(whole_).subspan(loaded)));
  }
  const size_t width = header_.element_bytes;
  for (size_t i = 0; i < count; ++i) {
    uint64_t rest = position_ + i;
    uint64_t stored = 0;
    for (size_t axis = header_.shape.size(); axis-- > 0;) {
      stored = stored * header_.shape[axis] + rest % header_.shape[axis];
      rest /= header_.shape[axis];
    }
    std::memcpy(&buffer_[i * width], &whole_[stored * width], width);
  }
  return absl::OkStatus();
}

uint64_t ArrayReader::BitsAt(size_t index) const {
  const size_t width = header_.element_bytes;
  uint64_t bits = 0;
  std::memcpy(&bits, &buffer_[index * width], width);
  if (header_.kind != Kind::kSigned) return bits;
  const size_t unused = 64 - 8 * width;
  return static_cast<int64_t>(bits << unused) >> unused;
}

}  // namespace paramo
