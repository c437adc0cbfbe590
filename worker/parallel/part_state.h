// The parameters, optimizer state and gradients of one part of the model.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "absl/status/status.h"
#include "common/update/rule.h"
#include "paramo/table.h"
#include "worker/parallel/layout.h"

namespace paramo {

// Each slice is a contiguous matrix that the layers read in place, and is
// updated block by block with the servers' arithmetic. Threads: one.
class PartState {
 public:
  // `tables` are all the model's tensors, and must outlive this object.
  PartState(const PartLayout& layout, const std::vector<Table>& tables);
  PartState(const PartState&) = delete;
  PartState& operator=(const PartState&) = delete;

  // `slice` is an index into PartLayout::slices.
  const float* values(size_t slice) const { return slices_[slice].values; }
  float* gradient(size_t slice) { return slices_[slice].gradient; }
  std::span<float> gradients() { return gradients_; }

  // Everything but the gradients, padded to a multiple of kTensorDimDefault.
  std::span<float> state() { return state_; }

  // Applies the gradients and sets them to zero. Returns false if an update is
  // not finite.
  bool Apply(uint64_t step);

  // Copies the elements that a slice shares with `blocks`, which are
  // consecutive blocks of its tensor, along with their optimizer state.
  enum class Direction { kFromBlocks, kToBlocks };
  void Copy(size_t slice, RowBatch& blocks, Direction direction);

 private:
  struct Slice {
    TensorSlice shape;
    const TableSpec& spec;
    std::unique_ptr<Rule> rule;
    size_t blocks;
    size_t slot_floats;
    float* values = nullptr;    // [blocks, dim]
    float* slots = nullptr;     // [blocks, slot_floats]
    float* steps = nullptr;     // [blocks], the bits of RowCounters::step
    float* gradient = nullptr;  // [blocks, dim]
  };

  // Copies up to `count` elements, stopping at the end of a block on either
  // side. Returns the number copied.
  static size_t CopyRun(Slice& slice, size_t own, RowBatch& blocks,
                        size_t other, size_t count, Direction direction);

  std::vector<float> state_;
  std::vector<float> gradients_;
  std::vector<Slice> slices_;  // point into both
};

}  // namespace paramo
