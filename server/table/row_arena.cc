#include "server/table/row_arena.h"

#include <algorithm>

namespace paramo {
namespace {

// Grow adds a unit, and four such blocks fill a huge page exactly.
constexpr size_t kGrowthBytesMax = (size_t{512} << 10) - kBlockUnitBytes;

// The largest k with 2^k rows within a unit; wide rows have units of one.
uint32_t UnitShift(size_t stride) {
  uint32_t shift = 0;
  while ((stride << (shift + 1)) <= kBlockUnitBytes) ++shift;
  return shift;
}

}  // namespace

RowArena::RowArena(size_t stride)
    : stride_(stride),
      unit_shift_(UnitShift(stride)),
      unit_mask_((uint32_t{1} << unit_shift_) - 1) {}

uint32_t RowArena::Take() {
  if (freed_ == 0) {
    Append();
    return static_cast<uint32_t>(rows_ - 1);
  }
  const uint32_t row = first_freed_;
  first_freed_ = static_cast<uint32_t>(HeaderOf(Row(row)).key);
  --freed_;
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
  if (Row(row) != blocks_.back().get()) return;
  bytes_ -= blocks_.back().get_deleter().bytes;
  blocks_.pop_back();
  units_.resize(rows_ >> unit_shift_);
}

void RowArena::Grow() {
  const size_t unit_bytes = stride_ << unit_shift_;
  const size_t wanted = std::min(bytes_ / 2, kGrowthBytesMax);
  const size_t block_units = wanted / kBlockUnitBytes + 1;
  const size_t growth =
      std::max<size_t>(1, block_units * kBlockUnitBytes / unit_bytes);
  blocks_.push_back(AllocateBlock(growth * unit_bytes));
  for (size_t i = 0; i < growth; ++i) {
    units_.push_back(blocks_.back().get() + i * unit_bytes);
  }
  bytes_ += growth * unit_bytes;
}

}  // namespace paramo
