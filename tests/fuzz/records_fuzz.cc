// The rows of a record store. Oracle: what is accepted encodes to the input.
#include <cstring>
#include <string>
#include <string_view>
#include <vector>

#include "client/records/format.h"
#include "common/codec/byte_floats.h"
#include "tests/fuzz/fuzz_input.h"

namespace paramo::records {
namespace {

void CheckDecoders(std::string_view bytes) {
  const auto directory = DecodeDirectory(bytes);
  PARAMO_CHECK(!directory.has_value() || EncodeDirectory(*directory) == bytes);

  // Framed here, because a mutation would rarely keep the checksum right.
  const std::string frame = EncodeFrameStart(bytes);
  uint64_t number = 1;
  if (bytes.size() > sizeof(number)) {
    std::memcpy(&number, &bytes[1], sizeof(number));
  }
  for (std::string row : {frame, std::string(bytes)}) {
    row.resize(kRowBytes);
    const auto commit = DecodeCommit(row, number);
    PARAMO_CHECK(!commit.has_value() || row.starts_with(EncodeCommit(*commit)));
    PARAMO_CHECK(IsMarker(DecodeHint(row)) && DecodeHint(row) < kFirstChunkKey);
  }
}

void CheckPacking(std::string_view bytes) {
  std::vector<float> floats(bytes.size() / kBytesPerFloat + 1);
  std::string unpacked(bytes.size(), '\0');
  PackBytes(bytes, floats);
  UnpackBytes(floats, unpacked);
  PARAMO_CHECK(unpacked == bytes);

  bytes.copy(reinterpret_cast<char*>(floats.data()), bytes.size());
  UnpackBytes(floats, unpacked);  // any floats, NaN included
}

}  // namespace
}  // namespace paramo::records

PARAMO_FUZZ_TARGET(records, const uint8_t* data, size_t size) {
  const std::string_view bytes(reinterpret_cast<const char*>(data), size);
  paramo::records::CheckDecoders(bytes);
  paramo::records::CheckPacking(bytes);
  return 0;
}
