// The kernels that add up the terms of each row, for paramo-worker and for
// PyTorch. `Run(kernel, i)` computes item i, and a GPU runs one thread for each
// item. No kernel uses atomics, so the sums do not depend on scheduling.
#pragma once

#include <cstddef>
#include <cstdint>

#ifdef __CUDACC__
#define PARAMO_KERNEL inline __host__ __device__
#else
#define PARAMO_KERNEL inline
#endif

namespace paramo::kernel {

// The most terms that one thread adds in a sum over a batch. Four levels of
// such pieces cover 32^4 terms, which is about a million.
inline constexpr size_t kPieceTerms = 32;

// A thread computes so many columns of a row, which share its index arithmetic.
// They are Lanes(dim) apart, so that adjacent threads access adjacent memory.
inline constexpr size_t kThreadColumns = 4;

PARAMO_KERNEL constexpr size_t Lanes(size_t dim) {
  return (dim + kThreadColumns - 1) / kThreadColumns;
}

// Returns the first index below `count` for which `is_before` is false.
template <typename Predicate>
PARAMO_KERNEL size_t PartitionPoint(size_t count, Predicate is_before) {
  size_t low = 0;
  while (low < count) {
    const size_t middle = low + (count - low) / 2;
    if (is_before(middle)) {
      low = middle + 1;
    } else {
      count = middle;
    }
  }
  return low;
}

// Counts the equal rows before each position. Items: positions.
struct RankTerms {
  const uint32_t* rows;  // ascending
  uint32_t* ranks;
};

PARAMO_KERNEL void Run(const RankTerms& k, size_t i) {
  const auto is_before = [&](size_t at) { return k.rows[at] < k.rows[i]; };
  k.ranks[i] = static_cast<uint32_t>(i - PartitionPoint(i, is_before));
}

// Stands for `scale` times a vector.
struct Term {
  const float* values;  // null adds nothing
  // If it is set, only the columns in which it equals `number` count.
  const uint32_t* winners;
  uint32_t number;
  float scale;
};

// One level of the sums. The terms are sorted by row, and each row's terms are
// divided into pieces from its first one on. A row's sum therefore depends only
// on its own terms. The levels have the strides 1, kPieceTerms, kPieceTerms^2,
// and so on. With pieces of 3 strides, and terms that are all 1:
//
//   rows             a a a a a a a b b
//   after stride 1   3 . . 3 . . 1 2 .
//   after stride 3   7 . . . . . . 2 .
//
// A row's first sum is in `out`. Of the others, at most one begins among any
// `stride * kPieceTerms` aligned positions, so they fit into `pieces`.
struct SumByKey {
  size_t dim = 0;
  size_t count = 0;                 // of terms
  const uint32_t* rows = nullptr;   // [count]
  const uint32_t* ranks = nullptr;  // [count], from RankTerms
  // Without `terms`, term i is row order[i] of `matrix`.
  const Term* terms = nullptr;
  const float* matrix = nullptr;
  const uint32_t* order = nullptr;
  float* out = nullptr;  // rows without a term are left unchanged
  size_t first_row = 0;  // of `out`
  size_t row_floats = 0;
  float* pieces = nullptr;  // [PieceRows(count), dim]

  // ForEachLevel sets these two.
  size_t stride = 1;
  const float* earlier = nullptr;  // the pieces of the level before
};

// Each level needs at most a kPieceTerms-th of the rows of the level before.
constexpr size_t PieceRows(size_t count) {
  constexpr size_t kLevelsMax = 7;  // for 2^32 terms
  return count / (kPieceTerms - 1) + kLevelsMax;
}

// Calls `launch(items, kernel)` for each level.
template <typename Launch>
void ForEachLevel(SumByKey level, const Launch& launch) {
  const auto strides = [&] {
    return (level.count + level.stride - 1) / level.stride;
  };
  do {
    launch(strides() * Lanes(level.dim), level);
    level.stride *= kPieceTerms;
    level.earlier = level.pieces;
    level.pieces += strides() * level.dim;
  } while (level.stride < level.count);
}

PARAMO_KERNEL Term TermAt(const SumByKey& k, size_t position) {
  if (k.stride > 1) {
    return {k.earlier + position / k.stride * k.dim, nullptr, 0, 1};
  }
  if (k.terms != nullptr) return k.terms[position];
  return {k.matrix + k.order[position] * k.dim, nullptr, 0, 1};
}

PARAMO_KERNEL void Run(const SumByKey& k, size_t item) {
  const size_t lanes = Lanes(k.dim);
  const size_t lane = item % lanes;
  const size_t piece = k.stride * kPieceTerms;
  // Finds the first sum of the level before that begins in this item's stride.
  size_t at = item / lanes * k.stride;
  const size_t skipped = (k.stride - k.ranks[at] % k.stride) % k.stride;
  size_t rank = k.ranks[at] + skipped;
  at += skipped;
  // Above the first level, a row's second sum takes the place of its first.
  const bool is_first = rank == (k.stride == 1 ? 0 : k.stride);
  if (!is_first && (rank == 0 || rank % piece != 0)) return;
  if (at >= k.count || k.ranks[at] != rank) return;

  float* target = is_first ? k.out + (k.rows[at] - k.first_row) * k.row_floats
                           : k.pieces + at / piece * k.dim;
  float sums[kThreadColumns] = {};
  do {
    const Term term = TermAt(k, at);
    for (size_t j = 0; j < kThreadColumns && term.values != nullptr; ++j) {
      const size_t d = lane + j * lanes;
      if (d >= k.dim) break;
      if (term.winners != nullptr && term.winners[d] != term.number) continue;
      sums[j] += term.scale * term.values[d];
    }
    at += k.stride;
    rank += k.stride;
  } while (rank % piece != 0 && at < k.count && k.ranks[at] == rank);
  const bool adds = is_first && k.stride > 1;
  for (size_t j = 0; j < kThreadColumns; ++j) {
    const size_t d = lane + j * lanes;
    if (d < k.dim) target[d] = adds ? target[d] + sums[j] : sums[j];
  }
}

}  // namespace paramo::kernel
