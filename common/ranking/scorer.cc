// Rows are transposed into tiles, so that each SIMD lane holds one row and no
// sum crosses lanes.
#include "common/ranking/scorer.h"

#include <algorithm>
#include <array>
#include <cmath>

#include "common/base/simd.h"

namespace paramo {
namespace {

using Floats = hn::CappedTag<float, 8>;
constexpr size_t kLanes = hn::MaxLanes(Floats());

// Eight independent sums hide the latency of a fused multiply-add.
constexpr size_t kSums = 8;
constexpr size_t kTileRows = kSums * kLanes;

// Scales each column of `matrix` [dim, kColumns] to length 1.
template <size_t kColumns>
void Normalise(float* matrix, size_t dim) {
  std::array<double, kColumns> scales = {};
  for (size_t i = 0; i < dim; ++i) {
    for (size_t column = 0; column < kColumns; ++column) {
      const double value = matrix[i * kColumns + column];
      scales[column] += value * value;
    }
  }
  for (double& scale : scales) scale = scale > 0 ? 1 / std::sqrt(scale) : 0;
  for (size_t i = 0; i < dim; ++i) {
    for (size_t column = 0; column < kColumns; ++column) {
      float& value = matrix[i * kColumns + column];
      value = static_cast<float>(value * scales[column]);
    }
  }
}

// Transposes 4 x 4 floats from rows of `dim` into rows of kTileRows.
void TransposeBlock(const float* from, size_t dim, float* to) {
  const hn::FixedTag<float, 4> d;
  const auto row = [&](size_t i) { return hn::LoadU(d, from + i * dim); };
  const auto even_low = hn::InterleaveLower(d, row(0), row(2));
  const auto even_high = hn::InterleaveUpper(d, row(0), row(2));
  const auto odd_low = hn::InterleaveLower(d, row(1), row(3));
  const auto odd_high = hn::InterleaveUpper(d, row(1), row(3));
  hn::StoreU(hn::InterleaveLower(d, even_low, odd_low), d, to);
  hn::StoreU(hn::InterleaveUpper(d, even_low, odd_low), d, to + kTileRows);
  to += 2 * kTileRows;
  hn::StoreU(hn::InterleaveLower(d, even_high, odd_high), d, to);
  hn::StoreU(hn::InterleaveUpper(d, even_high, odd_high), d, to + kTileRows);
}

// Shapes: values [rows, dim] with rows <= kTileRows; tile [dim, kTileRows].
void Transpose(const float* values, size_t rows, size_t dim, float* tile) {
  if (rows < kTileRows) std::fill_n(tile, dim * kTileRows, 0.0F);
  const size_t block_rows = rows / 4 * 4;
  const size_t block_dim = dim / 4 * 4;
  for (size_t row = 0; row < block_rows; row += 4) {
    for (size_t i = 0; i < block_dim; i += 4) {
      TransposeBlock(values + row * dim + i, dim, tile + i * kTileRows + row);
    }
  }
  for (size_t row = block_dim == dim ? block_rows : 0; row < rows; ++row) {
    for (size_t i = row < block_rows ? block_dim : 0; i < dim; ++i) {
      tile[i * kTileRows + row] = values[row * dim + i];
    }
  }
}

// Writes `scores` [kTileRows] and returns the highest of them.
float ScoreTile(const float* query, const float* tile, size_t dim,
                float* scores) {
  const Floats d;
  hn::Vec<Floats> sums[kSums];
  for (auto& sum : sums) sum = hn::Zero(d);
  for (size_t i = 0; i < dim; ++i, tile += kTileRows) {
    const auto factor = hn::Set(d, query[i]);
#pragma GCC unroll 8
    for (size_t j = 0; j < kSums; ++j) {
      sums[j] = hn::MulAdd(factor, hn::LoadU(d, tile + j * kLanes), sums[j]);
    }
  }
  auto highest = sums[0];
#pragma GCC unroll 8
  for (size_t j = 0; j < kSums; ++j) {
    hn::StoreU(sums[j], d, scores + j * kLanes);
    highest = hn::Max(highest, sums[j]);
  }
  return hn::GetLane(hn::MaxOfLanes(d, highest));
}

}  // namespace

void NormaliseRow(absl::Span<float> row) {
  Normalise<1>(row.data(), row.size());
}

Scorer::Scorer(absl::Span<const float> queries, uint32_t dim,
               Similarity similarity)
    : dim_(dim),
      similarity_(similarity),
      queries_(queries.begin(), queries.end()),
      tile_(dim_ * kTileRows) {
  if (similarity_ != Similarity::kCosine) return;
  for (size_t first = 0; first < queries_.size(); first += dim_) {
    NormaliseRow({&queries_[first], dim_});
  }
}

void Scorer::Score(absl::Span<const Key> keys, absl::Span<const float> values,
                   absl::Span<BestRows> best) {
  Score(keys, values, best, [](Key) { return true; });
}

void Scorer::Score(absl::Span<const Key> keys, absl::Span<const float> values,
                   absl::Span<BestRows> best,
                   absl::FunctionRef<bool(Key)> accept) {
  std::array<float, kTileRows> scores = {};
  for (size_t first = 0; first < keys.size(); first += kTileRows) {
    const size_t rows = std::min(kTileRows, keys.size() - first);
    Transpose(&values[first * dim_], rows, dim_, tile_.data());
    if (similarity_ == Similarity::kCosine) {
      Normalise<kTileRows>(tile_.data(), dim_);
    }
    for (size_t query = 0; query < best.size(); ++query) {
      const float highest =
          ScoreTile(&queries_[query * dim_], tile_.data(), dim_, scores.data());
      const float floor = best[query].floor();
      if (highest < floor) continue;
      for (size_t row = 0; row < rows; ++row) {
        if (scores[row] < floor || !accept(keys[first + row])) continue;
        best[query].Add({keys[first + row], scores[row]});
      }
    }
  }
}

}  // namespace paramo
