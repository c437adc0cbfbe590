// Recognizes the tables of record stores and mailboxes by their spec
// (docs/formats/records.md). Snapshots, restores and copies keep both fields.
#pragma once

#include <cstdint>

namespace paramo {

inline constexpr uint32_t kRecordTableDim = 256;
// The seeds have no other effect, because the rows start as zeros. They are
// below 2^53, so they survive any JSON parser.
inline constexpr uint64_t kRecordStoreSeed = 0x7265636f7264;  // "record"
inline constexpr uint64_t kMailboxSeed = 0x6d61696c6278;      // "mailbx"

constexpr bool IsRecordStore(uint32_t dim, uint64_t seed) {
  return dim == kRecordTableDim && seed == kRecordStoreSeed;
}

constexpr bool IsMailbox(uint32_t dim, uint64_t seed) {
  return dim == kRecordTableDim && seed == kMailboxSeed;
}

}  // namespace paramo
