// Scores batches of rows against a fixed set of queries.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "absl/functional/function_ref.h"
#include "common/base/ids.h"
#include "common/ranking/best_rows.h"

namespace paramo {

enum class Similarity { kDot, kCosine };

// Scales `row` to length 1, unless it is zero.
void NormaliseRow(std::span<float> row);

// A score is a chain of fused multiply-adds in float32, in the order of the
// elements, so it has the same bits on any machine and in any batch. It may
// overflow to an infinity but is never a NaN. The cosine is the dot product of
// vectors that are normalised in float64; a zero vector stays zero.
//
// Threads: one at a time.
class Scorer {
 public:
  // Shapes: queries [q, dim], finite.
  Scorer(std::span<const float> queries, uint32_t dim, Similarity similarity);

  // Adds each row to best[i] with its score for query i.
  // Shapes: keys [n]; values [n, dim], finite; best [q].
  void Score(std::span<const Key> keys, std::span<const float> values,
             std::span<BestRows> best);

  // The same for the rows that `accept` returns true for. It is asked only
  // about rows that reach a query's floor.
  void Score(std::span<const Key> keys, std::span<const float> values,
             std::span<BestRows> best,
             absl::FunctionRef<bool(size_t query, Key key)> accept);

  // Returns false only if all four rows [dim] score below `floor` for the first
  // query. It reads them in place, which is faster than scoring them.
  bool MayReach(const std::array<const float*, 4>& rows, float floor) const;

 private:
  bool TileMayReach(const float* values, float floor) const;

  const size_t dim_;
  const Similarity similarity_;
  std::vector<float> queries_;
  float first_length_ = 1;   // of the first of queries_
  std::vector<float> tile_;  // [dim, rows of a tile]
};

}  // namespace paramo
