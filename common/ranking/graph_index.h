// An approximate nearest-neighbour index over rows that do not change: the HNSW
// graph of hnswlib (Malkov and Yashunin, 2016).
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <vector>

#include "absl/status/status.h"
#include "absl/types/span.h"
#include "common/base/ids.h"
#include "common/ranking/scorer.h"

namespace paramo {

// The index has its own f32 copy of the rows and only proposes keys, which
// FindBest (retrieval.h) then scores exactly.
//
// Threads: one adds the rows; afterwards any number may search.
class GraphIndex {
 public:
  GraphIndex(uint32_t dim, Similarity similarity, size_t rows_max);
  ~GraphIndex();

  // The memory of an index with that many rows.
  static size_t EstimateBytes(size_t rows, uint32_t dim);

  // Shapes: keys [n], none of them added before; values [n, dim], finite.
  // Errors: RESOURCE_EXHAUSTED  out of memory, or more than `rows_max` rows
  // Cost:   a search of the graph per row.
  absl::Status Add(absl::Span<const Key> keys, absl::Span<const float> values);

  // Returns up to `count` keys that score high for `query` [dim], best first.
  // Recall and time grow with `count`.
  std::vector<Key> Propose(absl::Span<const float> query, size_t count) const;

  Similarity similarity() const { return similarity_; }
  size_t size() const { return size_; }

 private:
  struct Graph;

  const uint32_t dim_;
  const Similarity similarity_;
  const size_t rows_max_;
  size_t size_ = 0;
  std::unique_ptr<Graph> graph_;  // null before the first row
};

}  // namespace paramo
