#include "common/store/runs/run.h"

#include <algorithm>
#include <cstring>

#include "common/base/check.h"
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
  return std::ranges::upper_bound(*first_keys, key) - first_keys->begin();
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
