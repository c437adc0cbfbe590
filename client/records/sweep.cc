#include "client/records/sweep.h"

#include <iterator>
#include <map>
#include <vector>

#include "common/base/status.h"

namespace paramo::records {

Status Sweep(const ByteRows& rows, CommitLog& log, const Head& marker) {
  std::map<uint64_t, uint64_t> used;  // first key -> rows
  const auto add = [&](const Extent& extent) {
    if (extent.size > 0) used[extent.key] = RowsFor(extent.size);
  };
  add(marker.commit.directory);
  for (const auto& [name, entry] : marker.directory) add(entry.value);

  const uint64_t epoch = EpochOf(marker.commit.number + 1);
  const auto is_garbage = [&](uint64_t key) {
    if (key < kFirstChunkKey) {
      return key != kHintKey && key < marker.commit.number && !IsMarker(key);
    }
    if (!HasExpired(key, epoch)) return false;
    const auto after = used.upper_bound(key);
    if (after == used.begin()) return true;
    return key - std::prev(after)->first >= std::prev(after)->second;
  };
  std::vector<Extent> garbage;
  PARAMO_RETURN_IF_ERROR(rows.ListKeys([&](uint64_t key) {
    if (is_garbage(key)) garbage.push_back({.key = key, .size = kRowBytes});
  }));
  // The epoch in a key wraps around, so after a very long stall of this process
  // the newest chunks would look expired.
  PARAMO_ASSIGN_OR_RETURN(const auto head, log.FetchHead(rows));
  if (EpochOf(head->commit.number + 1) - epoch >= kLeaseEpochsMax) return {};
  return rows.Delete(garbage);
}

}  // namespace paramo::records
