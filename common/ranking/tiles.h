// The layout of an index's vectors. A tile holds 32 vectors as [dim, 32], so
// that each SIMD lane scores one vector and no sum crosses lanes.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <type_traits>
#include <vector>

#include "common/base/simd.h"

namespace paramo::tiles {

inline constexpr size_t kVectors = 32;

using Tag = hn::CappedTag<float, 8>;
inline constexpr size_t kLanes = hn::MaxLanes(Tag());
using Sums = std::array<hn::Vec<Tag>, kVectors / kLanes>;

constexpr size_t RoundUp(size_t count) {
  return (count + kVectors - 1) / kVectors * kVectors;
}

// Where element `i` of a vector is in consecutive tiles.
constexpr size_t Offset(size_t vector, size_t i, size_t dim) {
  return (vector / kVectors * dim + i) * kVectors + vector % kVectors;
}

// Returns the tiles of `values` [n, dim], padded with zeros.
inline std::vector<float> Pack(std::span<const float> values, size_t dim) {
  std::vector<float> packed(RoundUp(values.size() / dim) * dim);
  for (size_t i = 0; i < values.size(); ++i) {
    packed[Offset(i / dim, i % dim, dim)] = values[i];
  }
  return packed;
}

// Returns the dot products of `query` [dim] with a tile of float or int8_t.
template <typename T>
HWY_INLINE Sums Dot(const float* query, const T* tile, size_t dim) {
  const Tag d;
  Sums sums;
  sums.fill(hn::Zero(d));
  for (size_t i = 0; i < dim; ++i, tile += kVectors) {
    const auto factor = hn::Set(d, query[i]);
#pragma GCC unroll 8
    for (size_t j = 0; j < kVectors / kLanes; ++j) {
      const auto values = hn::LoadU(hn::Rebind<T, Tag>(), tile + j * kLanes);
      if constexpr (std::is_same_v<T, float>) {
        sums[j] = hn::MulAdd(factor, values, sums[j]);
      } else {
        const auto wide = hn::PromoteTo(hn::Rebind<int32_t, Tag>(), values);
        sums[j] = hn::MulAdd(factor, hn::ConvertTo(d, wide), sums[j]);
      }
    }
  }
  return sums;
}

}  // namespace paramo::tiles
