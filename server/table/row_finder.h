// Finds the rows of a list of keys, with their cache misses overlapped.
//
// A key costs two misses, index and row, and in a large table a walk of the
// page tables for each. A processor overlaps walks only of prefetches that
// follow each other closely, so a batch goes through one short loop for each
// step. (A pipeline that asks for key i + 8 while it works on key i took half
// as long again: docs/benchmarks.md, "Table alone".)
#pragma once

#include <cstddef>
#include <cstdint>

#include "absl/types/span.h"
#include "common/base/ids.h"
#include "common/mem/prefetch.h"
#include "server/table/index.h"
#include "server/table/row_arena.h"

namespace paramo {

// Lives as long as one loop over the keys. A row that is added meanwhile may be
// missed; none may be taken away.
class RowFinder {
 public:
  // `bytes`: how much of each record the caller is going to touch.
  RowFinder(const RowIndex& index, const RowArena& arena,
            absl::Span<const Key> keys, size_t bytes)
      : index_(index), arena_(arena), bytes_(bytes), later_(keys) {}

  // The row of the next key, or kNoRow. Once for each key.
  uint32_t Next() {
    if (next_ == batch_.size()) BeginBatch();
    const size_t i = next_++;
    const size_t ahead = i + kRowsAhead;
    if (ahead < batch_.size() && rows_[ahead] != kNoRow) {
      Prefetch(records_[ahead], bytes_);
    }
    if (rows_[i] == kNoRow || HeaderOf(records_[i]).key == batch_[i]) {
      return rows_[i];
    }
    return index_.Find(batch_[i], RowIndex::HashOf(batch_[i]), arena_);
  }

  // The likely rows of the batch that the last Next has begun, for what else is
  // kept by row number; none if it began no batch.
  absl::Span<const uint32_t> begun() const {
    return {rows_, next_ == 1 ? batch_.size() : 0};
  }

 private:
  // More misses than a core can have in flight; their rows fit its L2.
  static constexpr size_t kBatch = 128;
  // Each row is asked for once more, into L1: that saves a sixth of the time.
  static constexpr size_t kRowsAhead = 4;

  void BeginBatch();

  const RowIndex& index_;
  const RowArena& arena_;
  const size_t bytes_;
  absl::Span<const Key> later_;  // keys of the batches to come
  absl::Span<const Key> batch_;
  size_t next_ = 0;
  uint32_t rows_[kBatch];  // candidates: nearly always the key's row
  const std::byte* records_[kBatch];
};

}  // namespace paramo
