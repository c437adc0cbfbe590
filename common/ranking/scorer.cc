// Rows are transposed into tiles, so that each SIMD lane holds one row and no
// sum crosses lanes.
#include "common/ranking/scorer.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <numeric>
#include <span>

#include "common/base/simd.h"
#include "common/base/slice.h"

namespace paramo {
namespace {

using Floats = hn::CappedTag<float, 8>;
using Four = hn::FixedTag<float, 4>;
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
  const Four d;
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

// Lane i of the result is the sum of the lanes of vectors[i].
template <class D>
HWY_INLINE hn::Vec<Four> SumEach(D d, const hn::Vec<D> (&vectors)[4]) {
  const auto fold = [d](auto a, auto b) {
    return hn::InterleaveLower(d, a, b) + hn::InterleaveUpper(d, a, b);
  };
  const auto sums =
      fold(fold(vectors[0], vectors[2]), fold(vectors[1], vectors[3]));
  if constexpr (hn::MaxLanes(D()) == 4) {
    return sums;
  } else {
    return hn::LowerHalf(Four(), sums) + hn::UpperHalf(Four(), sums);
  }
}

}  // namespace

void NormaliseRow(std::span<float> row) {
  Normalise<1>(row.data(), row.size());
}

Scorer::Scorer(std::span<const float> queries, uint32_t dim,
               Similarity similarity)
    : dim_(dim),
      similarity_(similarity),
      queries_(queries.begin(), queries.end()),
      tile_(dim_ * kTileRows) {
  if (similarity_ != Similarity::kCosine) {
    const auto first = SliceUpTo(queries, 0, dim_);
    first_length_ = std::sqrt(
        std::inner_product(first.begin(), first.end(), first.begin(), 0.0F));
    return;
  }
  for (size_t first = 0; first < queries_.size(); first += dim_) {
    NormaliseRow({&queries_[first], dim_});
  }
}

void Scorer::Score(std::span<const Key> keys, std::span<const float> values,
                   std::span<BestRows> best) {
  Score(keys, values, best, [](size_t, Key) { return true; });
}

void Scorer::Score(std::span<const Key> keys, std::span<const float> values,
                   std::span<BestRows> best,
                   absl::FunctionRef<bool(size_t, Key)> accept) {
  std::array<float, kTileRows> scores = {};
  for (size_t first = 0; first < keys.size(); first += kTileRows) {
    const size_t rows = std::min(kTileRows, keys.size() - first);
    if (best.size() == 1 && rows == kTileRows &&
        !TileMayReach(&values[first * dim_], best[0].floor())) {
      continue;
    }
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
        if (scores[row] < floor || !accept(query, keys[first + row])) continue;
        best[query].Add({keys[first + row], scores[row]});
      }
    }
  }
}

// The products are summed in another order than in Score. Each order errs by at
// most dim x 2^-24 x |query| x |row|, and the margin is twice the sum of both.
bool Scorer::MayReach(const std::array<const float*, 4>& rows,
                      float floor) const {
  const Floats d;
  const auto zero = hn::Zero(d);
  hn::Vec<Floats> products[] = {zero, zero, zero, zero};
  hn::Vec<Floats> squares[] = {zero, zero, zero, zero};
  size_t i = 0;
  for (; i + kLanes <= dim_; i += kLanes) {
    const auto query = hn::LoadU(d, &queries_[i]);
#pragma GCC unroll 4
    for (size_t j = 0; j < 4; ++j) {
      const auto values = hn::LoadU(d, rows[j] + i);
      products[j] = hn::MulAdd(values, query, products[j]);
      squares[j] = hn::MulAdd(values, values, squares[j]);
    }
  }
  const Four four;
  auto product = SumEach(d, products);
  auto square = SumEach(d, squares);
  for (; i < dim_; ++i) {
    const float column[] = {rows[0][i], rows[1][i], rows[2][i], rows[3][i]};
    const auto values = hn::LoadU(four, column);
    product = hn::MulAdd(values, hn::Set(four, queries_[i]), product);
    square = hn::MulAdd(values, values, square);
  }
  const auto length = hn::Sqrt(square);
  const auto query_length = hn::Set(four, first_length_);
  // The bound does not hold after an underflow or an overflow.
  const auto is_bounded =
      hn::And(hn::Min(length, query_length) > hn::Set(four, 1e-15F),
              hn::Max(length, query_length) < hn::Set(four, 1e15F));
  const float margin = static_cast<float>(dim_ + 8) * 0x1p-22F * first_length_;
  const auto highest = hn::MulAdd(hn::Set(four, margin), length, product);
  auto needed = hn::Set(four, floor);
  if (similarity_ == Similarity::kCosine) needed = needed * length;
  return !hn::AllTrue(four, hn::And(is_bounded, highest < needed));
}

bool Scorer::TileMayReach(const float* values, float floor) const {
  for (size_t row = 0; row < kTileRows; row += 4, values += 4 * dim_) {
    if (MayReach({values, values + dim_, values + 2 * dim_, values + 3 * dim_},
                 floor)) {
      return true;
    }
  }
  return false;
}

}  // namespace paramo
