// Checksums of sections, as data.proto defines them.
#pragma once

#include <cstddef>
#include <cstdint>

#include "common/hash/hash128.h"
#include "common/mem/rope.h"
#include "common/wire/section.h"

namespace paramo::wire {

// CRC-32C of `range`, continuing from `crc`. Cost: of a rope that was summed up
// no more than Rope::kSumEvery bytes are read at each end of the range.
uint32_t CrcOfRange(const Rope& rope, ByteRange range, uint32_t crc);

// CRC-32C of the first `size` bytes; leaves running sums with the rope, unless
// it has them.
uint32_t SumUp(Rope& rope, size_t size);

// Returns a copy of `bytes` with its running sums, which are taken from each
// part of the copy while that part is in the cache.
Rope CopyAndSum(Piece bytes);

// Puts the CRC-32C of a block together from those of some of its parts, which
// are not read again, and from what lies between them.
class BlockCrc {
 public:
  explicit BlockCrc(const uint8_t* block) : block_(block) {}

  // Parts come in the order in which they lie.
  void AddPart(ByteRange part, uint32_t crc);
  // Of the first `size` bytes, which all parts are within.
  uint32_t Finish(size_t size);

 private:
  const uint8_t* block_;
  size_t at_ = 0;
  uint32_t crc_ = 0;  // of [0, at_)
};

// CRC-32C of header fields 1 to 18, packed without tags, continuing from `crc`.
uint32_t CrcOfHeader(const SectionHeader& header, uint32_t crc);

// XXH3-128 of the key block followed by the value block.
Hash128 PayloadHash(const uint8_t* keys, size_t key_bytes,
                    const uint8_t* values, size_t value_bytes);

}  // namespace paramo::wire
