// Top-k search of rows that do not change, exactly or through an index.
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "absl/types/span.h"
#include "common/ranking/best_rows.h"
#include "common/ranking/graph_index.h"
#include "common/ranking/scorer.h"
#include "common/ranking/search_filter.h"

namespace paramo {

inline constexpr size_t kSearchEffortDefault = 128;
inline constexpr size_t kSearchEffortMax = 16384;

// The rows to search.
class RowSource {
 public:
  // Shapes: keys [n]; values [n, dim]. Batches of 64 rows or more are fastest.
  using Visitor = absl::FunctionRef<void(absl::Span<const Key> keys,
                                         absl::Span<const float> values)>;

  virtual ~RowSource() = default;

  virtual uint32_t dim() const = 0;
  // Visits every row, in any order.
  virtual absl::Status VisitAll(Visitor visit) const = 0;
  // Visits those of `keys` that are stored, in any order.
  virtual absl::Status VisitKeys(absl::Span<const Key> keys,
                                 Visitor visit) const = 0;
  // Whether to ignore a row, such as one that a later version has replaced. It
  // is asked only about rows that could be among the best.
  virtual bool Hides(Key /*key*/) const { return false; }
};

struct Retrieval {
  absl::Span<const float> queries;  // [q, dim]
  size_t k = 0;
  Similarity similarity = Similarity::kDot;
  SearchFilter filter = {};
  // Null, or an index for another similarity, makes the search exact. So does
  // an allow list, whose rows are scored directly.
  const GraphIndex* index = nullptr;
  // Candidates that the index keeps per query; 0 = kSearchEffortDefault.
  size_t effort = 0;
};

// Returns the best rows of each query: k, or all that pass the filter if those
// are fewer. Scores are always exact and come from `rows`.
// Errors:  INVALID_ARGUMENT  see CheckQueries; effort > kSearchEffortMax
//          those of `rows`
// Threads: any.
absl::StatusOr<std::vector<BestRows>> FindBest(const Retrieval& retrieval,
                                               const RowSource& rows);

}  // namespace paramo
