// The keys and bytes of a record store (docs/formats/records.md). Decoders take
// any input, because every writer of the table can change its rows.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "common/codec/byte_floats.h"
#include "common/routing/record_table.h"

namespace paramo::records {

inline constexpr size_t kRowBytes = kBytesPerFloat * kRecordTableDim;

constexpr uint64_t RowsFor(uint64_t bytes) {
  return (bytes + kRowBytes - 1) / kRowBytes;
}

// A byte string in consecutive rows.
struct Extent {
  uint64_t key = 0;
  uint64_t size = 0;  // bytes
  uint64_t checksum = 0;
};

uint64_t Checksum(std::string_view bytes);

// A frame describes itself: its first row holds the size, the checksum and the
// first kFrameStartBytes of the contents.
inline constexpr size_t kFrameStartBytes = kRowBytes - 2 * sizeof(uint64_t);
struct FrameStart {
  uint64_t size = 0;
  uint64_t checksum = 0;
  std::string_view start;
};
std::string EncodeFrameStart(std::string_view contents);
// `row` has kRowBytes. Returns nothing for a row that was never written.
std::optional<FrameStart> DecodeFrameStart(std::string_view row);

// Commits are numbered from 1, and commit n is the row with key n. The last
// commit of each epoch is its marker, which is never deleted.
inline constexpr uint64_t kEpochCommits = 64;
// Keeps the keys that a search probes far below those of chunks.
inline constexpr uint64_t kEpochsMax = uint64_t{1} << 48;
constexpr uint64_t EpochOf(uint64_t commit) {
  return (commit - 1) / kEpochCommits;
}
constexpr uint64_t MarkerOf(uint64_t epoch) {
  return (epoch + 1) * kEpochCommits;
}
constexpr bool IsMarker(uint64_t commit) { return commit % kEpochCommits == 0; }

// This row names a recent marker, to shorten the search for the head. It may be
// absent, outdated or wrong.
inline constexpr uint64_t kHintKey = 0;
std::string EncodeHint(uint64_t marker);
// Returns 0 unless `row` names a marker.
uint64_t DecodeHint(std::string_view row);

// The key of a chunk is a set bit, 15 bits of the last epoch in which the chunk
// may be committed, and 48 bits that start at random.
inline constexpr uint64_t kFirstChunkKey = uint64_t{1} << 63;
inline constexpr uint64_t kLeaseEpochsMax = 4096;
uint64_t MakeChunkKey(uint64_t last_epoch, uint64_t random);
// Valid for chunks written before epoch + kLeaseEpochsMax.
bool HasExpired(uint64_t chunk_key, uint64_t epoch);

struct CommitRow {
  uint64_t number = 0;  // 0: the empty store
  Extent directory;
  // Of the epoch's commits up to and including this one.
  std::vector<uint64_t> ids;
};
std::string EncodeCommit(const CommitRow& commit);
std::optional<CommitRow> DecodeCommit(std::string_view row, uint64_t number);

struct Entry {
  uint64_t version = 0;
  Extent value;
};
using Directory = std::map<std::string, Entry, std::less<>>;
std::string EncodeDirectory(const Directory& directory);
std::optional<Directory> DecodeDirectory(std::string_view bytes);

}  // namespace paramo::records
