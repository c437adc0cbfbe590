#include "server/table/memory/row_arena.h"

#include <algorithm>
#include <cstring>
#include <utility>

namespace paramo {
namespace {

constexpr size_t kBlockBytesMax = size_t{512} << 10;

// The smallest block that wastes at most a sixteenth. Powers of two fill a huge
// page exactly.
size_t RowsPerBlock(size_t stride) {
  size_t bytes = kBlockUnitBytes;
  while (bytes < kBlockBytesMax && bytes % stride > bytes / 16) bytes *= 2;
  return std::max<size_t>(1, bytes / stride);
}

}  // namespace

RowArena::RowArena(size_t stride)
    : stride_(stride),
      block_rows_(RowsPerBlock(stride)),
      reciprocal_(UINT64_MAX / block_rows_),
      slot_bytes_(RoundUpToBlock(block_rows_ * stride) / block_rows_) {}

uint32_t RowArena::Take() {
  if (freed_ == 0) {
    Append();
    return static_cast<uint32_t>(rows_ - 1);
  }
  const uint32_t row = first_freed_;
  first_freed_ = static_cast<uint32_t>(HeaderOf(Row(row)).key);
  // Rows arrive in groups, and each free slot names the next one.
  if (--freed_ > 0) Prefetch(Row(first_freed_), std::min<size_t>(stride_, 512));
  return row;
}

void RowArena::Free(uint32_t row) {
  HeaderOf(Row(row)).key = first_freed_;
  HeaderOf(Row(row)).lsn = kFreed;
  if (first_freed_ != kNoRow) HeaderOf(Row(first_freed_)).count = row;
  first_freed_ = row;
  ++freed_;
}

void RowArena::PopFree() {
  const auto row = static_cast<uint32_t>(--rows_);
  const auto next = static_cast<uint32_t>(HeaderOf(Row(row)).key);
  if (row == first_freed_) {
    first_freed_ = next;
  } else {
    const uint32_t previous = HeaderOf(Row(row)).count;
    HeaderOf(Row(previous)).key = next;
    if (next != kNoRow) HeaderOf(Row(next)).count = previous;
  }
  --freed_;
  if (rows_ % block_rows_ == 0) {
    bytes_ -= blocks_.back().get_deleter().bytes;
    blocks_.pop_back();
    starts_.pop_back();
    capacity_ = rows_;
  } else if (rows_ <= capacity_ / 3) {
    ResizeOnlyBlock(rows_ + rows_ / 4);
  }
}

// The only block is a whole number of units, or smaller than half a unit.
SlotChoice RowArena::FillingRows(uint64_t rows) const {
  if (rows >= block_rows_) {
    const uint64_t below = rows / block_rows_ * block_rows_;
    return {rows, below, below + block_rows_};
  }
  if (rows * stride_ < kBlockUnitBytes / 2) return {rows, rows, rows};
  const size_t above = RoundUpToBlock(rows * stride_);
  const size_t below =
      std::max(above - kBlockUnitBytes, kBlockUnitBytes / 2 - 1);
  return {rows, below / stride_, std::min(above / stride_, block_rows_)};
}

bool RowArena::has_oversized_block() const {
  return blocks_.size() == 1 && rows_ <= rows_wanted_ &&
         RoundUpToBlock(rows_wanted_ * stride_) < bytes_;
}

void RowArena::FitOnlyBlock() {
  if (has_oversized_block()) ResizeOnlyBlock(rows_wanted_);
}

void RowArena::Grow() {
  if (capacity_ == 0) return AddBlock(1);
  if (capacity_ >= block_rows_) return AddBlock(block_rows_);
  size_t rows = std::min<size_t>(rows_ + rows_ / 2 + 1, block_rows_);
  if (rows_ < rows_wanted_) rows = std::min<size_t>(rows, rows_wanted_);
  ResizeOnlyBlock(rows);
}

void RowArena::ResizeOnlyBlock(size_t rows) {
  const Block old = std::move(blocks_.front());
  blocks_.clear();
  starts_.clear();
  capacity_ = bytes_ = 0;
  AddBlock(rows);
  std::memcpy(starts_.front(), old.get(), rows_ * stride_);
}

void RowArena::AddBlock(size_t rows) {
  const size_t bytes = RoundUpToBlock(rows * stride_);
  blocks_.push_back(AllocateBlock(bytes));
  starts_.push_back(blocks_.back().get());
  capacity_ += std::min(bytes / stride_, block_rows_);
  bytes_ += bytes;
}

}  // namespace paramo
