// Top-k search of rows that do not change, exactly or through indexes.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "absl/status/statusor.h"
#include "common/ranking/best_rows.h"
#include "common/ranking/list_index.h"
#include "common/ranking/recall_tuner.h"
#include "common/ranking/row_source.h"
#include "common/ranking/scorer.h"
#include "common/ranking/search_filter.h"

namespace paramo {

inline constexpr size_t kSearchEffortDefault = 128;
inline constexpr size_t kSearchEffortMax = 16384;

struct Retrieval {
  std::span<const float> queries;  // [q, dim]
  size_t k = 0;
  Similarity similarity = Similarity::kDot;
  SearchFilter filter = {};
  // The tuned reach is multiplied by the fourth root of effort /
  // kSearchEffortDefault. 0 = kSearchEffortDefault.
  size_t effort = 0;
};

// A key is visible in at most one part.
struct SearchPart {
  const SearchSource* rows = nullptr;
  const ListIndex* index = nullptr;  // for the search's similarity, or null
  RecallTuner* tuner = nullptr;      // of `index`, and set if that is
};

struct Retrieved {
  // [q]: k rows, or all that pass the filter if those are fewer.
  std::vector<BestRows> best;
  size_t indexed_queries = 0;  // that used the index of the largest part
  std::vector<MeasuredRecall> recalls;  // of the sampled queries and parts
};

// Scores are always exact and come from the parts' rows. A part is scanned if
// it has no index, while its tuner calibrates, and if that is cheaper. The rows
// of an allow list are scored directly. Pass the parts in the same order each
// time, because each one is tuned for the floor that the earlier ones give.
// Errors:  INVALID_ARGUMENT  see CheckQueries; effort > kSearchEffortMax
//          those of the rows
// Threads: any.
absl::StatusOr<Retrieved> FindBest(const Retrieval& retrieval, uint32_t dim,
                                   std::span<const SearchPart> parts);

}  // namespace paramo
