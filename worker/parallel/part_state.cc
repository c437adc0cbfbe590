#include "worker/parallel/part_state.h"

#include <algorithm>
#include <cstring>
#include <span>
#include <utility>

#include "common/base/check.h"
#include "common/update/row_header.h"
#include "paramo/tensor.h"
#include "worker/job/schedule_factor.h"
#include "worker/reference/reference_table.h"

namespace paramo {

PartState::PartState(const PartLayout& layout,
                     const std::vector<Table>& tables) {
  size_t state_floats = 0;
  size_t gradient_floats = 0;
  for (const TensorSlice& shape : layout.slices) {
    const TableSpec& spec = tables[shape.tensor].info().spec;
    auto rule = MakeRule(spec.rule.name, spec.rule.params);
    PARAMO_CHECK(rule.ok());  // creating the tensor made the same check
    const size_t blocks = (shape.size() + spec.dim - 1) / spec.dim;
    slices_.push_back(
        {shape, spec, *std::move(rule), blocks, SlotFloats(spec)});
    state_floats += blocks * (spec.dim + SlotFloats(spec) + 1);
    gradient_floats += blocks * spec.dim;
  }
  state_.resize((state_floats / kTensorDimDefault + 1) * kTensorDimDefault);
  gradients_.resize(gradient_floats);
  float* state = state_.data();
  float* gradient = gradients_.data();
  for (Slice& slice : slices_) {
    const size_t floats = slice.blocks * slice.spec.dim;
    slice.values = state;
    slice.slots = slice.values + floats;
    slice.steps = slice.slots + slice.blocks * slice.slot_floats;
    state = slice.steps + slice.blocks;
    slice.gradient = std::exchange(gradient, gradient + floats);
  }
}

// Rules work on row records (docs/formats/row.md), so each block passes through
// one that stays in the cache.
bool PartState::Apply(uint64_t step) {
  constexpr size_t kHeaderFloats = sizeof(RowHeader) / sizeof(float);
  constexpr size_t kStepIndex = offsetof(RowHeader, step) / sizeof(float);
  for (const Slice& slice : slices_) {
    const uint32_t dim = slice.spec.dim;
    const double factor = ScheduleFactor(slice.spec.schedule, step);
    std::vector<float> record(kHeaderFloats + dim + slice.slot_floats);
    auto* row = reinterpret_cast<std::byte*>(record.data());
    float* body = record.data() + kHeaderFloats;
    for (size_t block = 0; block < slice.blocks; ++block) {
      float* values = slice.values + block * dim;
      float* slots = slice.slots + block * slice.slot_floats;
      float* gradient = slice.gradient + block * dim;
      record[kStepIndex] = slice.steps[block];
      std::copy_n(values, dim, body);
      std::copy_n(slots, slice.slot_floats, body + dim);
      Clip(slice.spec.clipping, std::span(gradient, dim));
      if (slice.rule->Apply({dim, &row, &gradient, 1, factor}) > 0)
        return false;
      slice.steps[block] = record[kStepIndex];
      std::copy_n(body, dim, values);
      std::copy_n(body + dim, slice.slot_floats, slots);
      std::fill_n(gradient, dim, 0.0f);
    }
  }
  return true;
}

void PartState::Copy(size_t slice, RowBatch& blocks, Direction direction) {
  const auto [tensor, width, rows, columns] = slices_[slice].shape;
  const size_t first = blocks.keys.front() * slices_[slice].spec.dim;
  const size_t last = first + blocks.values.size();
  for (size_t row = std::max(rows.begin, first / width);
       row < rows.end && row * width < last; ++row) {
    const size_t begin = row * width + columns.begin;
    const size_t end = std::min(last, begin + columns.size());
    for (size_t at = std::max(begin, first); at < end;) {
      const size_t own = (row - rows.begin) * columns.size() + (at - begin);
      at +=
          CopyRun(slices_[slice], own, blocks, at - first, end - at, direction);
    }
  }
}

size_t PartState::CopyRun(Slice& slice, size_t own, RowBatch& blocks,
                          size_t other, size_t count, Direction direction) {
  const auto copy = [direction](void* to, void* from, size_t words) {
    if (direction == Direction::kToBlocks) std::swap(to, from);
    std::memcpy(to, from, words * sizeof(float));
  };
  const size_t dim = slice.spec.dim;
  count = std::min({count, dim - own % dim, dim - other % dim});
  copy(slice.values + own, &blocks.values[other], count);
  copy(slice.steps + own / dim, &blocks.counters[other / dim].step, 1);
  float* own_slots = slice.slots + own / dim * slice.slot_floats;
  float* other_slots = blocks.slots.data() + other / dim * slice.slot_floats;
  if (slice.slot_floats == 1) {  // row-wise state
    copy(own_slots, other_slots, 1);
    return count;
  }
  for (size_t slot = 0; slot < slice.slot_floats; slot += dim) {
    copy(own_slots + slot + own % dim, other_slots + slot + other % dim, count);
  }
  return count;
}

}  // namespace paramo
