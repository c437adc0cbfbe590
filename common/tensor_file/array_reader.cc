#include "common/tensor_file/array_reader.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstring>

#include "common/base/check.h"
#include "common/base/resources.h"
#include "common/base/status.h"

namespace paramo {
namespace {

using Kind = ArrayHeader::Kind;

constexpr uint64_t kLoadStepBytes = 4 << 20;

// IEEE 754 binary16: 1 sign bit, 5 exponent bits and 10 fraction bits.
float HalfToFloat(uint32_t bits) {
  const uint32_t exponent = (bits >> 10) & 31;
  const uint32_t fraction = bits & 1023;
  const uint32_t rebiased = exponent == 31 ? 255 : exponent - 15 + 127;
  const float magnitude =
      exponent == 0 ? static_cast<float>(fraction) * 0x1p-24f
                    : std::bit_cast<float>(rebiased << 23 | fraction << 13);
  return (bits & 0x8000) != 0 ? -magnitude : magnitude;
}

float ToFloat(const ArrayHeader& header, uint64_t bits) {
  const auto low = static_cast<uint32_t>(bits);
  switch (header.kind) {
    case Kind::kSigned:
      return static_cast<float>(static_cast<int64_t>(bits));
    case Kind::kUnsigned:
      return static_cast<float>(bits);
    case Kind::kBfloat:
      return std::bit_cast<float>(low << 16);
    default:
      return header.element_bytes == 2
                 ? HalfToFloat(low)
                 : static_cast<float>(std::bit_cast<double>(bits));
  }
}

}  // namespace

absl::Status ArrayReader::Read(absl::Span<float> values) {
  PARAMO_RETURN_IF_ERROR(Fill(values.size()));
  if (header_.kind == Kind::kFloat && header_.element_bytes == sizeof(float)) {
    buffer_.copy(reinterpret_cast<char*>(values.data()), buffer_.size());
    return absl::OkStatus();
  }
  for (size_t i = 0; i < values.size(); ++i) {
    values[i] = ToFloat(header_, BitsAt(i));
  }
  return absl::OkStatus();
}

absl::Status ArrayReader::Read(absl::Span<uint64_t> keys) {
  PARAMO_CHECK(header_.is_integer());
  PARAMO_RETURN_IF_ERROR(Fill(keys.size()));
  for (size_t i = 0; i < keys.size(); ++i) keys[i] = BitsAt(i);
  return absl::OkStatus();
}

absl::Status ArrayReader::Fill(size_t count) {
  PARAMO_CHECK(count <= header_.elements - position_);
  const size_t width = header_.element_bytes;
  buffer_.resize(count * width);
  PARAMO_RETURN_IF_ERROR(header_.column_major
                             ? GatherColumnMajor(count)
                             : source_(absl::MakeSpan(buffer_)));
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
    PARAMO_RETURN_IF_ERROR(source_(absl::MakeSpan(whole_).subspan(loaded)));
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
