// ISA-L computes the CRC of all but short inputs. It cannot combine two CRCs,
// which works because a CRC is linear: the CRC of A followed by B is crc(A)
// advanced over |B| zero bytes, xor crc(B) started from zero. Advancing over n
// bytes is multiplying by x^(8n) modulo the polynomial.
#include "common/hash/crc32c.h"

#include <isa-l/crc.h>

#include <algorithm>
#include <array>
#include <cstring>

#if defined(__x86_64__)
#include <immintrin.h>
#define PARAMO_CRC_TARGET __attribute__((target("pclmul")))
#elif defined(__aarch64__)
#include <arm_acle.h>
#include <arm_neon.h>
#define PARAMO_CRC_TARGET
#else
#error "Paramo runs on x86-64 and arm64; add the CRC-32C of this processor."
#endif

namespace paramo {
namespace {

#if defined(__x86_64__)
inline uint64_t Step8(uint64_t crc, uint64_t data) {
  return _mm_crc32_u64(crc, data);
}
inline uint64_t Step1(uint64_t crc, uint8_t data) {
  return _mm_crc32_u8(static_cast<uint32_t>(crc), data);
}
PARAMO_CRC_TARGET inline uint64_t MultiplyWithoutCarry(uint32_t a, uint32_t b) {
  return static_cast<uint64_t>(_mm_cvtsi128_si64(
      _mm_clmulepi64_si128(_mm_cvtsi64_si128(a), _mm_cvtsi64_si128(b), 0)));
}
// ISA-L 2.30 leaves the upper halves of the vector registers in use, which
// slows SSE code in other libraries.
inline void ReleaseVectors() { _mm256_zeroupper(); }
#else
inline uint64_t Step8(uint64_t crc, uint64_t data) {
  return __crc32cd(static_cast<uint32_t>(crc), data);
}
inline uint64_t Step1(uint64_t crc, uint8_t data) {
  return __crc32cb(static_cast<uint32_t>(crc), data);
}
inline uint64_t MultiplyWithoutCarry(uint32_t a, uint32_t b) {
  return static_cast<uint64_t>(vmull_p64(a, b));
}
inline void ReleaseVectors() {}
#endif

inline uint64_t Load8(const uint8_t* p) {
  uint64_t value;
  std::memcpy(&value, p, sizeof(value));
  return value;
}

// ---- Advancing over zeros ---------------------------------------------------

// The polynomial with its bits reversed, as CRCs are kept: bit 31 is x^0.
constexpr uint32_t kPolynomial = 0x82f63b78u;

// a * b modulo the polynomial.
constexpr uint32_t MultiplyMod(uint32_t a, uint32_t b) {
  uint32_t product = 0;
  for (int i = 0; i < 32; ++i) {
    if (a & (0x80000000u >> i)) product ^= b;
    b = (b & 1) ? (b >> 1) ^ kPolynomial : b >> 1;
  }
  return product;
}

// x^exponent modulo the polynomial, by repeated squaring.
constexpr uint32_t PowerOfX(uint64_t exponent) {
  uint32_t result = 0x80000000u;  // x^0
  uint32_t square = 0x40000000u;  // x^1
  for (; exponent != 0; exponent >>= 1) {
    if (exponent & 1) result = MultiplyMod(result, square);
    square = MultiplyMod(square, square);
  }
  return result;
}

// a * b * x^33 modulo the polynomial: the product of two reversed numbers of 32
// bits has its bits one place too low, and the crc32 instruction, which takes
// the remainder, multiplies by x^32.
PARAMO_CRC_TARGET inline uint32_t Multiply(uint32_t a, uint32_t b) {
  return static_cast<uint32_t>(Step8(0, MultiplyWithoutCarry(a, b)));
}

// [digit][value]: what Multiply takes to advance over value * 256^digit bytes,
// which is x^(8 * that - 33). (x^(2^31 - 1) is 1 for this polynomial.)
using AdvanceTable = std::array<std::array<uint32_t, 256>, sizeof(size_t)>;

constexpr AdvanceTable MakeAdvanceTable() {
  AdvanceTable table{};
  uint32_t step = PowerOfX(8);
  for (auto& digit : table) {
    uint32_t power = PowerOfX((uint64_t{1} << 31) - 1 - 33);
    for (uint32_t& entry : digit) {
      entry = power;
      power = MultiplyMod(power, step);
    }
    for (int i = 0; i < 8; ++i) step = MultiplyMod(step, step);
  }
  return table;
}
constexpr AdvanceTable kAdvance = MakeAdvanceTable();

PARAMO_CRC_TARGET inline uint32_t Advance(uint32_t crc, size_t bytes) {
  for (const auto* digit = kAdvance.data(); bytes != 0; ++digit, bytes >>= 8) {
    if ((bytes & 0xff) != 0) crc = Multiply(crc, (*digit)[bytes & 0xff]);
  }
  return crc;
}

// Below this size the instruction is faster than a call of ISA-L: 8 ns against
// 17 ns for 64 bytes, with AVX-512.
constexpr size_t kLibraryBytesMin = 256;
constexpr size_t kLibraryBytesMax = size_t{1} << 30;  // its length is an int

}  // namespace

PARAMO_CRC_TARGET uint32_t Crc32c(const void* data, size_t size,
                                  uint32_t init) {
  const uint8_t* p = static_cast<const uint8_t*>(data);
  uint64_t crc = ~init;
  while (size >= kLibraryBytesMin) {
    const size_t bytes = std::min(size, kLibraryBytesMax);
    crc = crc32_iscsi(const_cast<uint8_t*>(p), static_cast<int>(bytes),
                      static_cast<uint32_t>(crc));
    ReleaseVectors();
    p += bytes;
    size -= bytes;
  }
  for (; size >= 8; p += 8, size -= 8) crc = Step8(crc, Load8(p));
  for (; size > 0; ++p, --size) crc = Step1(crc, *p);
  return ~static_cast<uint32_t>(crc);
}

// ISA-L is up to a quarter slower on blocks of 512 bytes. The crc32 instruction
// takes 3 cycles but one can start every cycle, so three blocks run together.
// They are too short for the hardware prefetcher.
PARAMO_CRC_TARGET void Crc32cRunning(const void* data, size_t block_bytes,
                                     size_t count, uint32_t init,
                                     uint32_t* sums) {
  const uint8_t* p = static_cast<const uint8_t*>(data);
  uint32_t crc = ~init;
  for (; count >= 3; count -= 3, p += 3 * block_bytes) {
    const uint8_t* next = count >= 6 ? p + 3 * block_bytes : p;
    uint64_t own[3] = {};
    for (size_t line = 0; line < block_bytes; line += 64) {
      for (size_t k = 0; k < 3; ++k)
        __builtin_prefetch(next + 3 * line + 64 * k);
      for (size_t word = 0; word < 8; ++word) {
        for (size_t k = 0; k < 3; ++k) {
          own[k] = Step8(own[k], Load8(p + k * block_bytes + line + 8 * word));
        }
      }
    }
    for (const uint64_t of_block : own) {
      crc = Advance(crc, block_bytes) ^ static_cast<uint32_t>(of_block);
      *sums++ = ~crc;
    }
  }
  for (crc = ~crc; count > 0; --count, p += block_bytes) {
    *sums++ = crc = Crc32c(p, block_bytes, crc);
  }
}

PARAMO_CRC_TARGET uint32_t Crc32cCombine(uint32_t crc_a, uint32_t crc_b,
                                         size_t size_b) {
  return Advance(crc_a, size_b) ^ crc_b;
}

}  // namespace paramo
