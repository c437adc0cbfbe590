// CRC-32C (Castagnoli, RFC 3720 appendix B.4) by the processor's instruction.
#pragma once

#include <cstddef>
#include <cstdint>

namespace paramo {

// CRC-32C of `size` bytes. `init` is the result over the bytes before them, so
// a payload in pieces is Crc32c(b, nb, Crc32c(a, na)); 0 starts a new one.
//
// Threads: any. Cost: 6 to 8 bytes per cycle from 512 bytes on, 2.7 below 256.
uint32_t Crc32c(const void* data, size_t size, uint32_t init = 0);

// Running sums over `count` blocks of `block_bytes` each, a multiple of 64:
// sums[i] is Crc32c(data, (i + 1) * block_bytes, init).
//
// Threads: any. Cost: as one Crc32c of all of it.
void Crc32cRunning(const void* data, size_t block_bytes, size_t count,
                   uint32_t init, uint32_t* sums);

// Of A followed by B, from the CRC of each by itself. It undoes itself: of A
// and of A followed by B it makes that of B.
//
// Threads: any. Cost: a few ns, whatever the size.
uint32_t Crc32cCombine(uint32_t crc_a, uint32_t crc_b, size_t size_b);

}  // namespace paramo
