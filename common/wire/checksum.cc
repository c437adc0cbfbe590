#include "common/wire/checksum.h"

#include <algorithm>
#include <cstring>
#include <memory>
#include <vector>

#include "common/hash/crc32c.h"
#include "common/mem/buffer.h"
#include "common/wire/layout.h"

namespace paramo::wire {

namespace {

uint32_t Read(const Rope& rope, ByteRange range, uint32_t crc) {
  size_t skip = range.offset;
  size_t left = range.size;
  for (const Piece& piece : rope.pieces()) {
    if (left == 0) break;
    if (skip >= piece.size) {
      skip -= piece.size;
      continue;
    }
    size_t take = std::min(left, piece.size - skip);
    crc = Crc32c(piece.data + skip, take, crc);
    left -= take;
    skip = 0;
  }
  return crc;
}

}  // namespace

uint32_t CrcOfRange(const Rope& rope, ByteRange range, uint32_t crc) {
  constexpr size_t kEvery = Rope::kSumEvery;
  const absl::Span<const uint32_t> sums = rope.sums();
  // The sums at the first and the last mark within the range give that of what
  // is between them.
  const size_t first = (range.offset + kEvery - 1) / kEvery;
  const size_t last = (range.offset + range.size) / kEvery;
  if (first >= last || last >= sums.size()) return Read(rope, range, crc);
  const size_t known = (last - first) * kEvery;
  const size_t ahead = first * kEvery - range.offset;
  crc = Read(rope, {range.offset, ahead}, crc);
  crc =
      Crc32cCombine(crc, Crc32cCombine(sums[first], sums[last], known), known);
  return Read(rope, {last * kEvery, range.size - ahead - known}, crc);
}

uint32_t SumUp(Rope& rope, size_t size) {
  constexpr size_t kEvery = Rope::kSumEvery;
  if (size < 2 * kEvery || rope.sums().size() > size / kEvery) {
    return CrcOfRange(rope, {0, size}, 0);
  }
  auto sums = std::make_shared<std::vector<uint32_t>>(size / kEvery + 1);
  uint32_t crc = 0;
  size_t at = 0;
  for (const Piece& piece : rope.pieces()) {
    const uint8_t* bytes = piece.data;
    const size_t end = std::min(at + piece.size, size);
    while (at < end) {
      // Whole blocks, or what this piece has of one.
      const size_t blocks = at % kEvery == 0 ? (end - at) / kEvery : 0;
      const size_t take = blocks > 0 ? blocks * kEvery
                                     : std::min(kEvery - at % kEvery, end - at);
      uint32_t* next_sum = sums->data() + at / kEvery + 1;
      if (blocks > 0) {
        Crc32cRunning(bytes, kEvery, blocks, crc, next_sum);
        crc = next_sum[blocks - 1];
      } else {
        crc = Crc32c(bytes, take, crc);
        if ((at + take) % kEvery == 0) *next_sum = crc;
      }
      bytes += take;
      at += take;
    }
  }
  rope.set_sums(std::move(sums));
  return crc;
}

Rope CopyAndSum(Piece bytes) {
  constexpr size_t kEvery = Rope::kSumEvery;
  constexpr size_t kPartBytes = 96 * kEvery;
  auto copy = std::make_shared<Buffer>(bytes.size);
  auto sums = std::make_shared<std::vector<uint32_t>>(bytes.size / kEvery + 1);
  for (size_t at = 0; at < bytes.size; at += kPartBytes) {
    const size_t size = std::min(kPartBytes, bytes.size - at);
    uint32_t* sum = sums->data() + at / kEvery;
    std::memcpy(copy->data() + at, bytes.data + at, size);
    Crc32cRunning(copy->data() + at, kEvery, size / kEvery, *sum, sum + 1);
  }
  const Piece piece = {copy->data(), bytes.size};
  Rope rope({piece}, std::move(copy), bytes.size);
  rope.set_sums(std::move(sums));
  return rope;
}

void BlockCrc::AddPart(ByteRange part, uint32_t crc) {
  crc_ = Crc32cCombine(Finish(part.offset), crc, part.size);
  at_ = part.offset + part.size;
}

uint32_t BlockCrc::Finish(size_t size) {
  return Crc32c(block_ + at_, size - at_, crc_);
}

uint32_t CrcOfHeader(const SectionHeader& header, uint32_t crc) {
  uint8_t packed[8 * 4 + 10 * 8];  // 8 fixed32 and 10 fixed64 fields
  uint8_t* out = packed;
  VisitSection(header, [&out](int number, auto field) {
    if (number == 19) return;  // the checksum itself
    std::memcpy(out, &field, sizeof(field));
    out += sizeof(field);
  });
  return Crc32c(packed, sizeof(packed), crc);
}

Hash128 PayloadHash(const uint8_t* keys, size_t key_bytes,
                    const uint8_t* values, size_t value_bytes) {
  Hasher128 hasher;
  hasher.Update(keys, key_bytes);
  hasher.Update(values, value_bytes);
  return hasher.Digest();
}

}  // namespace paramo::wire
