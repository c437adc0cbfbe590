#include "common/snapshot/erasures/run.h"

#include <algorithm>
#include <array>

#include "absl/strings/numbers.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_split.h"
#include "common/base/status.h"
#include "common/hash/crc32c.h"
#include "common/hash/hash128.h"

namespace paramo::erasure {
namespace {

constexpr std::array kRunMagic = {'P', 'R', 'M', 'O', 'E', 'R', 'A', 'S'};
constexpr uint32_t kRunFormat = 1;
constexpr size_t kEntriesPerPiece = (size_t{1} << 20) / sizeof(Entry);

struct RunStart {
  std::array<char, 8> magic = kRunMagic;
  uint32_t format = kRunFormat;
  uint32_t erasures = 0;
  uint64_t cluster_id = 0;
  uint64_t keys = 0;
};
static_assert(sizeof(RunStart) == 32 && sizeof(Erasure) == 24 &&
              sizeof(Entry) == 12);

template <typename T>
std::span<char> RawBytes(T* values, size_t count = 1) {
  return {reinterpret_cast<char*>(values), count * sizeof(T)};
}

template <typename T>
void AppendRaw(std::string& bytes, const T* values, size_t count = 1) {
  bytes.append(reinterpret_cast<const char*>(values), count * sizeof(T));
}

uint64_t HeaderBytes(uint64_t erasures) {
  return sizeof(RunStart) + erasures * sizeof(Erasure) + sizeof(uint32_t);
}

absl::Status CheckStoredSum(ReadPart read, uint64_t offset, uint32_t sum) {
  uint32_t stored = 0;
  PARAMO_RETURN_IF_ERROR(read(offset, RawBytes(&stored)));
  return stored == sum ? absl::OkStatus()
                       : absl::DataLossError("the file has a wrong checksum");
}

}  // namespace

uint64_t HashKey(uint64_t cluster_id, uint64_t key) {
  const std::array<uint64_t, 2> salted = {cluster_id, key};
  return HashBytes64(salted.data(), sizeof salted);
}

std::optional<RunName> RunName::Parse(std::string_view text) {
  const std::vector<std::string> parts = absl::StrSplit(std::string(text), '-');
  RunName name;
  if (parts.size() == 3 && absl::SimpleHexAtoi(parts[0], &name.cluster_id) &&
      absl::SimpleHexAtoi(parts[1], &name.first) &&
      absl::SimpleHexAtoi(parts[2], &name.last) && name.ToString() == text) {
    return name;
  }
  return std::nullopt;
}

std::string RunName::ToString() const {
  return absl::StrFormat("%016x-%016x-%016x", cluster_id, first, last);
}

Run Run::Of(uint64_t cluster_id, Erasure erasure,
            std::vector<uint64_t> hashes) {
  std::ranges::sort(hashes);
  hashes.erase(std::ranges::unique(hashes).begin(), hashes.end());
  Run run = {{cluster_id, {erasure}, hashes.size()}, {}};
  run.entries.reserve(hashes.size());
  for (const uint64_t hash : hashes) {
    run.entries.push_back({.low = static_cast<uint32_t>(hash),
                           .high = static_cast<uint32_t>(hash >> 32U)});
  }
  return run;
}

Run MergeRuns(const Run& older, const Run& newer) {
  Run merged = {older.header, {}};
  const auto shift = static_cast<uint32_t>(older.header.erasures.size());
  merged.header.erasures.append_range(newer.header.erasures);
  merged.entries.reserve(older.entries.size() + newer.entries.size());
  auto old = older.entries.begin();
  for (Entry entry : newer.entries) {
    for (; old != older.entries.end() && old->hash() <= entry.hash(); ++old) {
      if (old->hash() != entry.hash()) merged.entries.push_back(*old);
    }
    entry.erasure += shift;
    merged.entries.push_back(entry);
  }
  merged.entries.insert(merged.entries.end(), old, older.entries.end());
  merged.header.keys = merged.entries.size();
  return merged;
}

std::string EncodeRunHeader(const RunHeader& header) {
  const RunStart start = {
      .erasures = static_cast<uint32_t>(header.erasures.size()),
      .cluster_id = header.cluster_id,
      .keys = header.keys};
  std::string bytes;
  AppendRaw(bytes, &start);
  AppendRaw(bytes, header.erasures.data(), header.erasures.size());
  const uint32_t sum = Crc32c(bytes.data(), bytes.size());
  AppendRaw(bytes, &sum);
  return bytes;
}

std::string EncodeRun(const Run& run) {
  const size_t entry_bytes = run.entries.size() * sizeof(Entry);
  const uint32_t sum = Crc32c(run.entries.data(), entry_bytes);
  std::string bytes = EncodeRunHeader(run.header);
  bytes.reserve(bytes.size() + entry_bytes + sizeof sum);
  AppendRaw(bytes, run.entries.data(), run.entries.size());
  AppendRaw(bytes, &sum);
  return bytes;
}

absl::StatusOr<RunHeader> ReadRunHeader(ReadPart read, uint64_t file_bytes) {
  RunStart start;
  if (file_bytes >= sizeof start) {
    PARAMO_RETURN_IF_ERROR(read(0, RawBytes(&start)));
  }
  if (start.magic == kRunMagic && start.format > kRunFormat) {
    return absl::FailedPreconditionError(
        "the file has the format of a later release");
  }
  const uint64_t header_bytes = HeaderBytes(start.erasures);
  if (start.magic != kRunMagic || start.erasures == 0 ||
      start.keys > file_bytes / sizeof(Entry) ||
      file_bytes !=
          header_bytes + start.keys * sizeof(Entry) + sizeof(uint32_t)) {
    return absl::DataLossError("the file has a wrong start or size");
  }
  RunHeader header = {start.cluster_id, std::vector<Erasure>(start.erasures),
                      start.keys};
  const auto list = RawBytes(header.erasures.data(), header.erasures.size());
  PARAMO_RETURN_IF_ERROR(read(sizeof start, list));
  PARAMO_RETURN_IF_ERROR(CheckStoredSum(
      read, header_bytes - sizeof(uint32_t),
      Crc32c(list.data(), list.size(), Crc32c(&start, sizeof start))));
  return header;
}

absl::StatusOr<uint32_t> ReadRunEntries(
    ReadPart read, const RunHeader& header,
    absl::FunctionRef<absl::Status(std::span<const Entry>)> visit) {
  const auto is_stray = [&](const Entry& entry) {
    return entry.erasure >= header.erasures.size();
  };
  uint64_t offset = HeaderBytes(header.erasures.size());
  uint32_t sum = 0;
  std::vector<Entry> piece;
  for (uint64_t done = 0; done < header.keys; done += piece.size()) {
    piece.resize(std::min<uint64_t>(header.keys - done, kEntriesPerPiece));
    const std::span<char> bytes = RawBytes(piece.data(), piece.size());
    PARAMO_RETURN_IF_ERROR(read(offset, bytes));
    if (std::ranges::any_of(piece, is_stray)) {
      return absl::DataLossError("the file has a malformed entry");
    }
    sum = Crc32c(bytes.data(), bytes.size(), sum);
    offset += bytes.size();
    PARAMO_RETURN_IF_ERROR(visit(piece));
  }
  PARAMO_RETURN_IF_ERROR(CheckStoredSum(read, offset, sum));
  return sum;
}

}  // namespace paramo::erasure
