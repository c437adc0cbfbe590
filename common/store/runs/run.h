// A run is an immutable sequence of records of one table on one shard, in key
// order. A newer run overrides an older one. See docs/formats/data_dir.md.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/base/ids.h"
#include "common/store/runs/key_filter.h"

namespace paramo {

class PageFile;

// The stored description of a run: consecutive pages of one file.
struct RunExtent {
  uint64_t file = 0;
  uint32_t first_page = 0;
  uint32_t pages = 0;
  uint64_t records = 0;  // including tombstones
  uint64_t bytes = 0;    // of the records

  friend bool operator==(const RunExtent&, const RunExtent&) = default;
};
static_assert(sizeof(RunExtent) == 32);

// Copies of a run share its file and its index.
struct Run {
  RunExtent extent;
  // Orders the runs of this process; a merged run has that of its newest input.
  uint64_t sequence = 0;
  std::shared_ptr<const PageFile> file;
  // The index: the first key of each page, and a filter. A run that was found
  // at startup has none until RowStore::LoadTable.
  std::shared_ptr<const Key[]> first_keys;
  KeyFilter filter;
  size_t record_bytes_max = SIZE_MAX;  // known once the run has an index

  bool MayContain(uint64_t key_hash) const {
    return filter.MayContain(key_hash);
  }
  std::span<const Key> FirstKeys() const {
    return {first_keys.get(), first_keys == nullptr ? 0 : extent.pages};
  }
  // Shapes: keys [extent.pages].
  void SetFirstKeys(std::span<const Key> keys);
  // The number of pages that begin at or below `key`. Needs the index.
  uint32_t PagesUpTo(Key key) const;
};

// Starts to load what MayContain reads for `key`.
[[gnu::always_inline]] inline void PrefetchFilters(std::span<const Run> runs,
                                                   Key key) {
  const uint64_t hash = KeyFilter::HashOf(key);
  for (const Run& run : runs) run.filter.Prefetch(hash);
}

// Bit i is set if some run may have keys[i]. Shapes: at most 32 keys.
uint32_t MayBeStored(std::span<const Run> runs, std::span<const Key> keys);

// DATA_LOSS, for an intact page whose keys do not fit its place in a run.
absl::Status ForeignPageError();

// The stored rows of one table on one shard. Its files exist as long as it
// does.
struct RunSet {
  std::vector<Run> runs;  // oldest first
  // The highest lsn of any record, also of those that merges have removed.
  Lsn newest_lsn = 0;

  uint64_t bytes() const;
  uint64_t records() const;
  uint64_t newest_sequence() const {
    return runs.empty() ? 0 : runs.back().sequence;
  }
};

std::string EncodeRunSet(const RunSet& set);

// Fills only the extents and newest_lsn.
// Errors: DATA_LOSS  malformed, or of another format
absl::StatusOr<RunSet> DecodeRunSet(absl::string_view bytes);

}  // namespace paramo
