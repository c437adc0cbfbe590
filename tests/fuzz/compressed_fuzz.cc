// The input as a compression method, as a top-k or sign row, and as floats to
// encode. decode_fuzz.cc covers whole sections.
#include "common/codec/compressed.h"

#include <cmath>

#include "paramo/compression.h"
#include "tests/fuzz/fuzz_input.h"

namespace paramo {
namespace {

bool IsFinite(const std::vector<float>& values) {
  return std::ranges::all_of(values, [](float x) { return std::isfinite(x); });
}

// Returns nothing if the row is invalid.
std::vector<float> Decode(const Codec& codec, std::span<const uint8_t> bytes,
                          uint32_t dim) {
  const size_t size = EncodedBytes(codec, bytes.data(), dim);
  if (size > bytes.size()) return {};
  const std::vector<uint8_t> row(bytes.begin(), bytes.begin() + size);
  if (!codec.valid(row.data(), dim)) return {};
  std::vector<float> values(dim, NAN);
  codec.decode(row.data(), dim, values.data());
  PARAMO_CHECK(codec.finite(row.data(), dim) == IsFinite(values));
  return values;
}

void CheckEncoders(const std::vector<float>& values, size_t k) {
  const uint32_t dim = values.size();
  std::vector<uint8_t> top_k(TopKRowBytes(k));
  std::vector<uint8_t> sign(SignCodec().row_bytes(dim));
  EncodeTopK(values, k, top_k.data());
  EncodeSign(values, dim, sign.data());
  for (const auto& decoded :
       {Decode(TopKCodec(), top_k, dim), Decode(SignCodec(), sign, dim)}) {
    PARAMO_CHECK(decoded.size() == dim &&
                 IsFinite(decoded) == IsFinite(values));
  }
}

}  // namespace
}  // namespace paramo

PARAMO_FUZZ_TARGET(compressed, const uint8_t* data, size_t size) {
  const auto method = paramo::Compression::Parse({data, data + size});
  PARAMO_CHECK(!method.ok() || (method->ratio > 0 && method->ratio <= 1));
  if (size < sizeof(float)) return 0;
  const uint32_t choice = data[size - 1];
  paramo::Decode(paramo::TopKCodec(), {data, size}, 1 + choice);
  paramo::Decode(paramo::SignCodec(), {data, size}, 1 + choice);
  std::vector<float> values(std::min<size_t>(size / sizeof(float), 4096));
  std::memcpy(values.data(), data, values.size() * sizeof(float));
  paramo::CheckEncoders(values, 1 + choice % values.size());
  return 0;
}
