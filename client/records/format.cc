#include "client/records/format.h"

#include <bit>
#include <cstring>

#include "common/hash/hash128.h"
#include "paramo/records.h"

namespace paramo::records {
namespace {

static_assert(std::endian::native == std::endian::little);

constexpr uint8_t kFormatVersion = 1;
constexpr int kChunkOffsetBits = 48;
constexpr uint64_t kEpochMask = (uint64_t{1} << 15) - 1;
constexpr uint64_t kDirectoryBytesMax =
    kRecordsMax * (sizeof(uint16_t) + kRecordNameBytesMax + sizeof(Entry));

template <typename T>
void Append(const T& value, std::string& out) {
  out.append(reinterpret_cast<const char*>(&value), sizeof(T));
}

template <typename T>
bool Take(std::string_view& in, T& value) {
  if (in.size() < sizeof(T)) return false;
  in.copy(reinterpret_cast<char*>(&value), sizeof(T));
  in.remove_prefix(sizeof(T));
  return true;
}

bool IsValid(const Extent& extent, uint64_t size_max) {
  return extent.size <= size_max && extent.key >= kFirstChunkKey &&
         RowsFor(extent.size) <= ~extent.key;
}

}  // namespace

uint64_t Checksum(std::string_view bytes) {
  return HashBytes64(bytes.data(), bytes.size());
}

std::string EncodeFrameStart(std::string_view contents) {
  std::string row;
  Append(uint64_t{contents.size()}, row);
  Append(Checksum(contents), row);
  row.append(contents.substr(0, kFrameStartBytes));
  return row;
}

std::optional<FrameStart> DecodeFrameStart(std::string_view row) {
  FrameStart frame;
  if (!Take(row, frame.size) || !Take(row, frame.checksum)) return std::nullopt;
  // The checksum of an empty string is not 0.
  if (frame.size == 0 && frame.checksum == 0) return std::nullopt;
  frame.start = row.substr(0, frame.size);
  return frame;
}

std::string EncodeHint(uint64_t marker) {
  std::string contents;
  Append(marker, contents);
  return EncodeFrameStart(contents);
}

uint64_t DecodeHint(std::string_view row) {
  std::optional<FrameStart> frame = DecodeFrameStart(row);
  uint64_t marker = 0;
  const bool is_valid = frame.has_value() &&
                        frame->checksum == Checksum(frame->start) &&
                        Take(frame->start, marker) && IsMarker(marker) &&
                        EpochOf(marker) < kEpochsMax;
  return is_valid ? marker : 0;
}

uint64_t MakeChunkKey(uint64_t last_epoch, uint64_t random) {
  // The highest bit of the offset starts clear, so no range can overflow it.
  return kFirstChunkKey | (last_epoch & kEpochMask) << kChunkOffsetBits |
         random >> (65 - kChunkOffsetBits);
}

bool HasExpired(uint64_t chunk_key, uint64_t epoch) {
  const uint64_t left = ((chunk_key >> kChunkOffsetBits) - epoch) & kEpochMask;
  return left > 2 * kLeaseEpochsMax;
}

std::string EncodeCommit(const CommitRow& commit) {
  std::string contents;
  Append(kFormatVersion, contents);
  Append(commit.number, contents);
  Append(commit.directory, contents);
  for (const uint64_t id : commit.ids) Append(id, contents);
  return EncodeFrameStart(contents);
}

std::optional<CommitRow> DecodeCommit(std::string_view row, uint64_t number) {
  const std::optional<FrameStart> frame = DecodeFrameStart(row);
  if (!frame.has_value() || frame->size != frame->start.size() ||
      frame->checksum != Checksum(frame->start)) {
    return std::nullopt;
  }
  std::string_view in = frame->start;
  uint8_t format = 0;
  CommitRow commit;
  commit.ids.resize((number - 1) % kEpochCommits + 1);
  if (!Take(in, format) || format != kFormatVersion ||
      !Take(in, commit.number) || commit.number != number ||
      !Take(in, commit.directory) ||
      !IsValid(commit.directory, kDirectoryBytesMax) ||
      in.size() != commit.ids.size() * sizeof(uint64_t)) {
    return std::nullopt;
  }
  std::memcpy(commit.ids.data(), in.data(), in.size());
  return commit;
}

std::string EncodeDirectory(const Directory& directory) {
  std::string bytes;
  for (const auto& [name, entry] : directory) {
    Append(static_cast<uint16_t>(name.size()), bytes);
    bytes.append(name);
    Append(entry, bytes);
  }
  return bytes;
}

std::optional<Directory> DecodeDirectory(std::string_view bytes) {
  Directory directory;
  std::string_view previous;
  while (!bytes.empty()) {
    uint16_t length = 0;
    if (!Take(bytes, length) || length > kRecordNameBytesMax ||
        length > bytes.size() || directory.size() == kRecordsMax) {
      return std::nullopt;
    }
    const std::string_view name = bytes.substr(0, length);
    bytes.remove_prefix(length);
    Entry entry;
    if (name <= previous || !Take(bytes, entry) || entry.version == 0 ||
        !IsValid(entry.value, kRecordBytesMax)) {
      return std::nullopt;
    }
    directory.emplace_hint(directory.end(), name, entry);
    previous = name;
  }
  return directory;
}

}  // namespace paramo::records
