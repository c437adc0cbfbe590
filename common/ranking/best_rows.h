// Keeps the k best rows of a stream, for one query.
#pragma once

#include <cstddef>
#include <limits>
#include <span>
#include <vector>

#include "common/base/ids.h"

namespace paramo {

struct ScoredRow {
  Key key = 0;
  float score = 0;  // not a NaN

  friend bool operator==(const ScoredRow&, const ScoredRow&) = default;
};

// A higher score is better, and among equal scores a lower key. A key that is
// added several times counts once, with its best score, so the result does not
// depend on the order of the calls. Threads: one at a time.
class BestRows {
 public:
  // `k` is at least 1. Rows that score below `floor` are ignored.
  explicit BestRows(size_t k,
                    float floor = -std::numeric_limits<float>::infinity())
      : k_(k), floor_(floor) {}

  // Cost: O(log k) amortised; up to 2 k rows are kept.
  void Add(ScoredRow row);

  // No row with a lower score can be among the best.
  float floor() const { return floor_; }

  // At most k rows, best first. Valid until the next Add. Updates floor().
  std::span<const ScoredRow> Sorted();

 private:
  void Prune();

  size_t k_;
  float floor_;
  Key floor_key_ = ~Key{0};  // the highest key that is kept at floor_
  std::vector<ScoredRow> rows_;
  bool pruned_ = true;
};

}  // namespace paramo
