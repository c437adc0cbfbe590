#include "worker/compute/tensor_buffer.h"

#include <span>

#include "worker/compute/tensor_transfers.h"

namespace paramo {

void TensorBuffer::Resize(std::span<const size_t> sizes) {
  size_t floats = 0;
  for (const size_t size : sizes) floats += PackedFloats(size);
  if (floats > capacity_) Grow(floats);
  float* next = pinned_ != nullptr ? pinned_.get() : pageable_.data();
  tensors_.clear();
  for (const size_t size : sizes) {
    tensors_.emplace_back(next, size);
    next += PackedFloats(size);
  }
  const_tensors_.assign(tensors_.begin(), tensors_.end());
}

// Only sparse batches vary in size, so the first block has no spare room.
void TensorBuffer::Grow(size_t floats) {
  capacity_ = capacity_ == 0 ? floats : floats + floats / 4;
  pinned_ = nullptr;
  if (devices_ != nullptr) pinned_ = devices_->AllocatePinned(capacity_);
  if (pinned_ == nullptr) pageable_.Resize(capacity_);
}

}  // namespace paramo
