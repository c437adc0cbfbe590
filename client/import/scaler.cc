#include "client/import/scaler.h"

#include <algorithm>
#include <span>
#include <utility>

#include "common/base/check.h"
#include "common/base/slice.h"
#include "common/base/status.h"

namespace paramo::client {
namespace {

constexpr uint64_t kScalesPerRead = 4096;

}  // namespace

Scaler::Scaler(const PartScale& scale, uint64_t dim, ArrayReader reader)
    : block_rows_(scale.block_rows),
      block_columns_(scale.block_columns),
      dim_(dim),
      blocks_per_row_(dim / scale.block_columns),
      reader_(std::move(reader)),
      unread_(scale.array.elements) {}

absl::Status Scaler::Apply(std::span<float> values) {
  while (!values.empty()) {
    if (rows_left_ == 0) PARAMO_RETURN_IF_ERROR(NextBlocks());
    const float scale = scales_[first_ + column_ / block_columns_];
    const std::span<float> run =
        SliceUpTo(values, 0, block_columns_ - column_ % block_columns_);
    for (float& value : run) value *= scale;
    values = values.subspan(run.size());
    column_ += run.size();
    if (column_ == dim_) {
      column_ = 0;
      --rows_left_;
    }
  }
  return absl::OkStatus();
}

absl::Status Scaler::NextBlocks() {
  rows_left_ = block_rows_;
  first_ += blocks_per_row_;
  if (first_ < scales_.size()) return absl::OkStatus();
  PARAMO_CHECK(unread_ > 0);
  const uint64_t rows = std::max<uint64_t>(kScalesPerRead / blocks_per_row_, 1);
  scales_.resize(std::min(unread_, rows * blocks_per_row_));
  unread_ -= scales_.size();
  first_ = 0;
  return reader_.Read(std::span(scales_));
}

}  // namespace paramo::client
