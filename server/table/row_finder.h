// Finds the rows of lists of keys, with their cache misses overlapped. A batch
// spans lists, because a bundle has only a few keys for each table.
//
// A key costs two misses, index and row, and in a large table a walk of the
// page tables for each. A processor overlaps walks only of prefetches that
// follow each other closely, so a batch goes through one short loop for each
// step. (A pipeline that asks for key i + 8 while it works on key i took half
// as long again: docs/internals/profiles.md, "Table alone".)
#pragma once

#include <cstddef>
#include <cstdint>

#include "absl/types/span.h"
#include "common/base/ids.h"
#include "common/mem/prefetch.h"
#include "server/table/memory/row_arena.h"

namespace paramo {

class RowPool;

// Keys to find in one pool.
struct RowLookup {
  const RowPool* pool = nullptr;
  absl::Span<const Key> keys;
  size_t bytes = 0;      // how much of each record the caller is going to touch
  bool updates = false;  // the caller is going to make the records dirty
  // Both are null or [keys.size()]. A key is searched for only if `known` has
  // kNoRow for it. `found` receives what Next returns. A row keeps its number
  // until the pool removes a record or shrinks.
  const uint32_t* known = nullptr;
  uint32_t* found = nullptr;
};

// Lives as long as one loop over the keys. A row that is added meanwhile may be
// missed; none may be taken away.
class RowFinder {
 public:
  explicit RowFinder(const RowLookup& lookup)
      : only_(lookup), later_(&only_, 1) {}
  // `lookups` outlive the finder.
  explicit RowFinder(absl::Span<const RowLookup> lookups);
  RowFinder(const RowFinder&) = delete;
  RowFinder& operator=(const RowFinder&) = delete;

  // The row of the next key, or kNoRow. Once for each key, list after list.
  uint32_t Next() {
    if (next_ == size_) BeginBatch();
    const size_t i = next_++;
    const Record& ahead = records_[i + kRowsAhead];
    if (ahead.start != nullptr) Prefetch(ahead.start, ahead.bytes);
    return rows_[i];
  }

 private:
  // More misses than a core can have in flight; their rows fit its L2.
  static constexpr size_t kBatch = 128;
  // Each row is asked for once more, into L1: that saves a sixth of the time.
  static constexpr size_t kRowsAhead = 4;

  struct Record {
    const std::byte* start;  // null if there is nothing to load
    size_t bytes;
  };
  struct Searches;

  void BeginBatch();
  void TakeKeys(Searches& searches);
  void FindCandidates(const Searches& searches);
  void LoadRecords(const Searches& searches);

  const RowLookup only_;
  absl::Span<const RowLookup> later_;  // with keys for the batches to come
  size_t begun_ = 0;                   // keys of the first of them

  // The batch.
  size_t size_ = 0;
  size_t next_ = 0;
  uint32_t rows_[kBatch];
  Record records_[kBatch + kRowsAhead];
};

}  // namespace paramo
