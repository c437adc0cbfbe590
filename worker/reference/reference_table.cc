#include "worker/reference/reference_table.h"

#include <algorithm>
#include <cmath>
#include <span>
#include <utility>

#include "absl/types/span.h"
#include "common/base/check.h"
#include "common/base/slice.h"
#include "worker/job/schedule_factor.h"

namespace paramo {
namespace {

constexpr size_t kPrefetchRows = 8;

}  // namespace

ReferenceTable::ReferenceTable(const JobFile& job, size_t dim,
                               std::vector<float> values)
    : dim_(dim),
      clipping_(job.clipping),
      schedule_(job.schedule),
      threads_(job.threads),
      values_(std::move(values)),
      places_((values_.size() + dim - 1) / dim),
      rule_(job.TableRule().name, job.TableRule().params, places_.size(), dim) {
}

void ReferenceTable::Append(std::span<const float> values) {
  values_.insert(values_.end(), values.begin(), values.end());
  places_.resize(values_.size() / dim_);
  rule_.Grow(places_.size());
}

std::span<const float> ReferenceTable::Row(size_t row) const {
  return SliceUpTo(values_, row * dim_, dim_);
}

std::span<float> ReferenceTable::RowOf(std::vector<float>& floats,
                                       size_t row) const {
  return SliceUpTo(floats, row * dim_, dim_);
}

void ReferenceTable::Contribute(float weight, std::span<const uint32_t> rows,
                                std::span<const float> gradients) {
  const size_t touched_max =
      std::min(round_.size() + rows.size(), this->rows());
  mean_.resize(std::max(mean_.size(), touched_max * dim_));
  for (size_t later = kPrefetchRows; const uint32_t row : rows) {
    if (later < rows.size()) __builtin_prefetch(&places_[rows[later++]]);
    const bool first = places_[row] == 0;
    if (first) {
      round_.push_back(row);
      places_[row] = static_cast<uint32_t>(round_.size());
    }
    const std::span<float> mean =
        RowOf(mean_, places_[row] - 1).first(Row(row).size());
    PARAMO_CHECK(gradients.size() >= mean.size());
    for (size_t d = 0; d < mean.size(); ++d) {
      const float g = gradients[d];
      mean[d] = first ? weight * g : std::fma(weight, g, mean[d]);
    }
    gradients = gradients.subspan(mean.size());
  }
}

void ReferenceTable::Close(uint64_t clock) {
  const double factor = ScheduleFactor(schedule_, clock);
  constexpr size_t kPieceFloats = 8192;  // about 100 us
  const auto apply = [&](size_t begin, size_t end) {
    for (size_t i = begin; i < end; ++i) {
      const uint32_t later = round_[std::min(i + kPrefetchRows, end - 1)];
      rule_.Prefetch(later);
      __builtin_prefetch(Row(later).data());
      const std::span<float> values = RowOf(values_, round_[i]);
      const std::span<float> mean = RowOf(mean_, i).first(values.size());
      Clip(clipping_, mean);
      rule_.Apply(round_[i], mean, absl::MakeSpan(values), factor);
    }
  };
  threads_.ForRanges(round_.size(), 1 + kPieceFloats / dim_, apply);
  for (const uint32_t row : round_) places_[row] = 0;
  round_.clear();
}

void Clip(const Clipping& clipping, std::span<float> gradient) {
  if (clipping.value > 0) {
    const auto max = static_cast<float>(clipping.value);
    for (float& g : gradient) g = std::clamp(g, -max, max);
  }
  if (clipping.norm == 0) return;
  const double max = static_cast<float>(clipping.norm);
  const double norm = std::sqrt(SumOfSquares(gradient));
  if (!(norm > max)) return;
  for (float& g : gradient) g = static_cast<float>(g * (max / norm));
}

}  // namespace paramo
