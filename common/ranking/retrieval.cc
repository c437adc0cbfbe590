#include "common/ranking/retrieval.h"

#include <algorithm>
#include <optional>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/ranking/queries.h"

namespace paramo {
namespace {

bool IsCandidate(const Retrieval& retrieval, const RowSource& rows, Key key) {
  return retrieval.filter.Passes(key) && !rows.Hides(key);
}

// Scores the rows of `keys`, or else all rows, against `queries`.
absl::Status ScoreRows(const Retrieval& retrieval, const RowSource& rows,
                       absl::Span<const float> queries,
                       std::optional<absl::Span<const Key>> keys,
                       absl::Span<BestRows> best) {
  Scorer scorer(queries, rows.dim(), retrieval.similarity);
  const auto score = [&](absl::Span<const Key> batch,
                         absl::Span<const float> values) {
    scorer.Score(batch, values, best,
                 [&](Key key) { return IsCandidate(retrieval, rows, key); });
  };
  return keys.has_value() ? rows.VisitKeys(*keys, score) : rows.VisitAll(score);
}

// Returns k candidates, or nullopt if a scan is the better way to find them.
// The end of a proposal has poor recall, so the search widens until the
// candidates are in its first half.
std::optional<std::vector<Key>> ProposeCandidates(
    const Retrieval& retrieval, const RowSource& rows,
    absl::Span<const float> query) {
  const size_t effort =
      retrieval.effort == 0 ? kSearchEffortDefault : retrieval.effort;
  for (size_t count = std::max(effort, 2 * retrieval.k);
       count <= kSearchEffortMax && count < retrieval.index->size();
       count *= 4) {
    const std::vector<Key> proposed = retrieval.index->Propose(query, count);
    std::vector<Key> keys;
    for (const Key key : absl::MakeSpan(proposed).subspan(0, count / 2)) {
      if (IsCandidate(retrieval, rows, key)) keys.push_back(key);
      if (keys.size() == retrieval.k) return keys;
    }
  }
  return std::nullopt;
}

absl::Status SearchIndex(const Retrieval& retrieval, const RowSource& rows,
                         absl::Span<const float> query, BestRows& best) {
  if (const auto keys = ProposeCandidates(retrieval, rows, query)) {
    PARAMO_RETURN_IF_ERROR(
        ScoreRows(retrieval, rows, query, *keys, {&best, 1}));
    if (best.Sorted().size() == retrieval.k) return absl::OkStatus();
  }
  return ScoreRows(retrieval, rows, query, std::nullopt, {&best, 1});
}

}  // namespace

absl::StatusOr<std::vector<BestRows>> FindBest(const Retrieval& retrieval,
                                               const RowSource& rows) {
  const size_t dim = rows.dim();
  PARAMO_RETURN_IF_ERROR(CheckQueries(retrieval.queries, dim, retrieval.k));
  if (retrieval.effort > kSearchEffortMax) {
    return absl::InvalidArgumentError(absl::StrCat(
        "effort is ", retrieval.effort, "; the limit is ", kSearchEffortMax));
  }
  std::vector<BestRows> best(retrieval.queries.size() / dim,
                             BestRows(retrieval.k));
  std::optional<absl::Span<const Key>> allowed;
  if (retrieval.filter.allows_only()) allowed = retrieval.filter.keys();
  if (allowed.has_value() || retrieval.index == nullptr ||
      retrieval.index->similarity() != retrieval.similarity) {
    PARAMO_RETURN_IF_ERROR(ScoreRows(retrieval, rows, retrieval.queries,
                                     allowed, absl::MakeSpan(best)));
    return best;
  }
  for (size_t i = 0; i < best.size(); ++i) {
    PARAMO_RETURN_IF_ERROR(SearchIndex(
        retrieval, rows, retrieval.queries.subspan(i * dim, dim), best[i]));
  }
  return best;
}

}  // namespace paramo
