// Pools the rows of one lookup into bags, and computes its gradients. KeyPlan
// and the Python module share these functions, which check nothing.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "paramo/key_plan.h"

namespace paramo::client {

inline constexpr uint32_t kNoIndex = ~uint32_t{0};

struct PooledIds {
  size_t outputs() const {
    return bags.mode == Bags::Mode::kRows ? inverse.size()
                                          : bags.offsets.size() - 1;
  }

  std::span<const uint32_t> inverse;  // the row of each id
  size_t dim = 0;
  Bags bags;                    // its `padding` is not read
  uint32_t padding = kNoIndex;  // the row of the padding key
};

// Output b starts at out[b * stride].
void PoolRows(const PooledIds& ids, const float* rows, float* out,
              size_t stride);

// Writes [outputs, dim]: the index of the first id that has each maximum, or
// kNoIndex for an empty bag.
void FindMaxima(const PooledIds& ids, const float* rows, uint32_t* winners);

// Adds the terms to `sums` in the order of the ids. Only a maximum needs
// `winners`. The stride of `grads` must be set.
void AddGradients(const PooledIds& ids, const OutputGradients& grads,
                  const uint32_t* winners, float* sums);

// Leaves the elements of padding and of ids outside the bags unchanged.
void FindWeightGradients(const PooledIds& ids, const float* rows,
                         const OutputGradients& grads, float* weight_grads);

}  // namespace paramo::client
