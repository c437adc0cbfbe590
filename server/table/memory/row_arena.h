// The rows' memory: fixed-size records in blocks.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <vector>

#include "common/mem/prefetch.h"
#include "server/table/block.h"
#include "server/table/memory/memory_policy.h"
#include "server/table/row.h"

namespace paramo {

inline constexpr uint32_t kNoRow = ~uint32_t{0};

// Rows are numbered from 0 in order of Append; a number that is freed is used
// again. Threads: one at a time.
//
// All blocks hold the same number of rows, and take 32 KiB unless rows are
// wide. A server has an arena for each table and shard, so an arena's only
// block is resized to fit its rows. Append, Take, PopFree and FitOnlyBlock may
// then move them.
class RowArena {
 public:
  explicit RowArena(size_t stride);

  // Shapes: `row` < rows(). Cost: one read of the (small) directory.
  std::byte* Row(uint32_t row) {
    // row / block_rows_, without a division.
    const auto block = static_cast<size_t>(
        (static_cast<unsigned __int128>(uint64_t{row} + 1) * reciprocal_) >>
        64);
    return starts_[block] + (row - block * block_rows_) * stride_;
  }
  const std::byte* Row(uint32_t row) const {
    return const_cast<RowArena*>(this)->Row(row);
  }

  [[gnu::always_inline]] void PrefetchLayout() const {
    Prefetch(starts_.data(),
             std::min<size_t>(starts_.size(), 16) * sizeof(void*));
  }

  // The end of the fields that Row reads.
  const void* lookup_fields_end() const { return &blocks_; }

  // Adds row number rows(), uninitialised.
  std::byte* Append() {
    if (rows_ == capacity_) Grow();
    return Row(static_cast<uint32_t>(rows_++));
  }

  // The number of a row to be filled, header first: a freed one if there is.
  uint32_t Take();

  // Its record is gone; its memory waits for the next Take.
  void Free(uint32_t row);

  // Removes row rows() - 1, which is free, and releases its block if that is
  // then unused.
  void PopFree();

  // The nearest numbers of rows around `rows` that leave no block partly empty.
  SlotChoice FillingRows(uint64_t rows) const;
  // A size at which the only block stops when it grows or shrinks; 0 for none.
  void SetRowsWanted(uint64_t rows) { rows_wanted_ = rows; }
  // Whether the only block is larger than that, and its rows are fewer.
  bool has_oversized_block() const;
  void FitOnlyBlock();
  // The memory of a row in a full block.
  size_t slot_bytes() const { return slot_bytes_; }

  // Numbers are below it, freed ones too.
  uint64_t rows() const { return rows_; }
  uint64_t freed() const { return freed_; }
  size_t bytes() const { return bytes_; }

 private:
  // What a freed row has for its lsn; its key and count are the numbers of the
  // next and the previous freed row.
  static constexpr Lsn kFreed = ~Lsn{0};

  void Grow();
  void ResizeOnlyBlock(size_t rows);
  void AddBlock(size_t rows);

  const size_t stride_;
  const size_t block_rows_;
  const uint64_t reciprocal_;       // (2^64 - 1) / block_rows_
  std::vector<std::byte*> starts_;  // of blocks_, packed for lookups
  std::vector<Block> blocks_;
  uint64_t capacity_ = 0;  // in rows
  uint64_t rows_ = 0;
  uint64_t freed_ = 0;
  uint32_t first_freed_ = kNoRow;
  size_t bytes_ = 0;
  const size_t slot_bytes_;
  uint64_t rows_wanted_ = 0;
};

}  // namespace paramo
