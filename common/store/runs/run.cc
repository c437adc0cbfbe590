#include "common/store/runs/run.h"

#include <algorithm>
#include <cstring>
#include <span>
#include <utility>

#include "common/base/check.h"
#include "common/base/slice.h"
#include "common/store/runs/record.h"

namespace paramo {
namespace {

struct RunSetHeader {
  uint32_t format = 1;
  uint32_t runs = 0;
  Lsn newest_lsn = 0;
};

template <typename Plain>
void AppendPlain(const Plain& value, std::string& bytes) {
  bytes.append(reinterpret_cast<const char*>(&value), sizeof(value));
}

bool IsPlausible(const RunExtent& extent) {
  return extent.pages > 0 && extent.pages <= UINT32_MAX - extent.first_page &&
         extent.records >= extent.pages &&
         extent.records <= extent.bytes / kTombstoneBytes;
}

}  // namespace

uint32_t Run::PagesUpTo(Key key) const {
  PARAMO_CHECK(first_keys != nullptr);
  const std::span<const Key> keys = FirstKeys();
  return std::ranges::upper_bound(keys, key) - keys.begin();
}

void Run::SetFirstKeys(std::span<const Key> keys) {
  PARAMO_CHECK(keys.size() == extent.pages);
  auto copy = std::make_shared<Key[]>(keys.size());
  std::ranges::copy(keys, copy.get());
  first_keys = std::move(copy);
}

// The oldest run has most keys, which then need no other filter.
uint32_t MayBeStored(std::span<const Run> runs, std::span<const Key> keys) {
  uint32_t stored = 0;
  for (const auto part :
       {SliceUpTo(runs, 0, 1), runs.subspan(runs.empty() ? 0 : 1)}) {
    for (size_t i = 0; i < keys.size(); ++i) {
      if ((stored >> i & 1) == 0) PrefetchFilters(part, keys[i]);
    }
    for (size_t i = 0; i < keys.size(); ++i) {
      const uint64_t hash = KeyFilter::HashOf(keys[i]);
      const auto may_have = [hash](const Run& run) {
        return run.MayContain(hash);
      };
      if ((stored >> i & 1) == 0 && std::ranges::any_of(part, may_have)) {
        stored |= uint32_t{1} << i;
      }
    }
  }
  return stored;
}

absl::Status ForeignPageError() {
  return absl::DataLossError("a page of rows does not belong to its run");
}

uint64_t RunSet::bytes() const {
  uint64_t bytes = 0;
  for (const Run& run : runs) bytes += run.extent.bytes;
  return bytes;
}

uint64_t RunSet::records() const {
  uint64_t records = 0;
  for (const Run& run : runs) records += run.extent.records;
  return records;
}

std::string EncodeRunSet(const RunSet& set) {
  std::string bytes;
  AppendPlain(RunSetHeader{.runs = static_cast<uint32_t>(set.runs.size()),
                           .newest_lsn = set.newest_lsn},
              bytes);
  for (const Run& run : set.runs) AppendPlain(run.extent, bytes);
  return bytes;
}

absl::StatusOr<RunSet> DecodeRunSet(absl::string_view bytes) {
  const auto malformed = [] {
    return absl::DataLossError("a list of stored runs is malformed");
  };
  RunSetHeader header;
  if (bytes.size() < sizeof(header)) return malformed();
  std::memcpy(&header, bytes.data(), sizeof(header));
  bytes.remove_prefix(sizeof(header));
  if (header.format != RunSetHeader().format ||
      bytes.size() != header.runs * sizeof(RunExtent)) {
    return malformed();
  }
  RunSet set;
  set.newest_lsn = header.newest_lsn;
  set.runs.resize(header.runs);
  for (Run& run : set.runs) {
    std::memcpy(&run.extent, bytes.data(), sizeof(RunExtent));
    bytes.remove_prefix(sizeof(RunExtent));
    if (!IsPlausible(run.extent)) return malformed();
  }
  return set;
}

}  // namespace paramo
