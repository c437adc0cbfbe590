#include "common/ranking/retrieval.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <optional>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/ranking/queries.h"

namespace paramo {
namespace {

// The work of a scan for each row, in the unit of ListIndex::Propose. It reads
// and transposes the row once for all queries.
constexpr double kScanWorkPerRow = 4;
constexpr double kScanWorkPerScore = 0.3;

using QueryIds = std::span<const uint32_t>;

// One call of FindBest.
class PartsSearch {
 public:
  PartsSearch(const Retrieval& retrieval, size_t dim)
      : retrieval_(retrieval), dim_(dim) {
    result_.best.assign(retrieval.queries.size() / dim, BestRows(retrieval.k));
  }

  // Merges the best rows of `part` into the result.
  absl::Status Add(const SearchPart& part) {
    std::vector<uint32_t> ids(result_.best.size());
    std::iota(ids.begin(), ids.end(), 0);
    std::optional<float> reach;
    if (part.index != nullptr && !retrieval_.filter.allows_only()) {
      const std::vector<uint32_t> sampled =
          part.tuner->ChooseSamples(retrieval_.k, retrieval_.queries, dim_);
      std::vector<BestRows> exact(sampled.size(), BestRows(retrieval_.k));
      PARAMO_RETURN_IF_ERROR(Score(*part.rows, sampled, std::span(exact)));
      for (size_t i = 0; i < sampled.size(); ++i) {
        PARAMO_RETURN_IF_ERROR(Sample(part, sampled[i], exact[i].Sorted()));
      }
      std::erase_if(ids, [&](uint32_t id) {
        return std::ranges::binary_search(sampled, id);
      });
      reach = ChooseReach(part, ids.size());
    }
    if (part.rows->size() > largest_rows_) {
      largest_rows_ = part.rows->size();
      result_.indexed_queries = reach.has_value() ? ids.size() : 0;
    }
    if (!reach.has_value()) return Scan(*part.rows, ids);
    double work = 0;
    for (const uint32_t id : ids) {
      PARAMO_RETURN_IF_ERROR(
          SearchIndex(part, id, *reach, result_.best[id], work));
    }
    return absl::OkStatus();
  }

  Retrieved Finish() { return std::move(result_); }

 private:
  std::span<const float> query(uint32_t id) const {
    return retrieval_.queries.subspan(id * dim_, dim_);
  }

  bool IsCandidate(const SearchSource& rows, uint32_t id, Key key) const {
    return retrieval_.filter.Passes(id, key) && !rows.Hides(key);
  }

  // Merges the part's `exact` best rows for query `id` into the result, and
  // tells the tuner how the index compares with them.
  absl::Status Sample(const SearchPart& part, uint32_t id,
                      std::span<const ScoredRow> exact) {
    if (exact.empty()) return absl::OkStatus();
    const RecallTuner::Setting setting = part.tuner->setting(retrieval_.k);
    RecallSample sample;
    sample.query_hash = RecallTuner::HashQuery(query(id));
    sample.scan_work =
        part.rows->size() * (kScanWorkPerRow + kScanWorkPerScore);
    BestRows& best = result_.best[id];
    BestRows found = best;
    PARAMO_RETURN_IF_ERROR(
        SearchIndex(part, id, setting.reach, found, sample.work));
    for (const ScoredRow& row : exact) best.Add(row);
    const float kth = best.Sorted().back().score;
    // A row that ties with the last of the best is as good as that one.
    const auto count_best = [kth](std::span<const ScoredRow> rows) -> size_t {
      return std::ranges::count_if(
          rows, [kth](const ScoredRow& row) { return row.score >= kth; });
    };
    const size_t rows = sample.recall.rows = count_best(exact);
    if (setting.is_calibrated && rows > 0) {
      const size_t missed = best.Sorted().size() - count_best(found.Sorted());
      sample.recall.share = 1 - static_cast<double>(missed) / rows;
    }
    // A part that has none of the best rows learns from its own best one.
    PARAMO_ASSIGN_OR_RETURN(
        sample.reaches,
        ComputeReaches(part, id, exact.first(std::max<size_t>(1, rows)),
                       std::min(kth, exact[0].score)));
    part.tuner->Record(retrieval_.k, sample);
    result_.recalls.push_back(sample.recall);
    return absl::OkStatus();
  }

  // The reach for `queries` more queries, or nullopt if they need a scan.
  std::optional<float> ChooseReach(const SearchPart& part,
                                   size_t queries) const {
    const RecallTuner::Setting setting = part.tuner->setting(retrieval_.k);
    const double scan =
        part.rows->size() * (kScanWorkPerRow + kScanWorkPerScore * queries);
    if (!setting.is_calibrated || scan < setting.work * queries) {
      return std::nullopt;
    }
    if (retrieval_.effort == 0) return setting.reach;
    const float ratio = static_cast<float>(retrieval_.effort) /
                        static_cast<float>(kSearchEffortDefault);
    return setting.reach * std::pow(ratio, 0.25F);
  }

  absl::Status Scan(const SearchSource& rows, QueryIds ids) {
    std::vector<BestRows> best;
    for (const uint32_t id : ids) best.push_back(std::move(result_.best[id]));
    PARAMO_RETURN_IF_ERROR(Score(rows, ids, std::span(best)));
    for (size_t i = 0; i < ids.size(); ++i) {
      result_.best[ids[i]] = std::move(best[i]);
    }
    return absl::OkStatus();
  }

  absl::Status SearchIndex(const SearchPart& part, uint32_t id, float reach,
                           BestRows& best, double& work) const {
    best.Sorted();  // raises the floor
    const std::optional<std::vector<Key>> keys = part.index->Propose(
        {query(id), retrieval_.k, reach, best.floor()},
        [&](Key key) { return IsCandidate(*part.rows, id, key); }, work);
    if (!keys.has_value()) {
      work += kScanWorkPerRow * part.rows->size();
      return Score(*part.rows, {&id, 1}, {&best, 1});
    }
    if (keys->empty()) return absl::OkStatus();
    Scorer scorer(query(id), dim_, retrieval_.similarity);
    return part.rows->VisitKeys(*keys, [&](auto batch, auto values) {
      scorer.Score(batch, values, {&best, 1});
    });
  }

  // Scores the allowed rows, or else all rows. Shapes: best [ids.size()].
  absl::Status Score(const SearchSource& rows, QueryIds ids,
                     std::span<BestRows> best) const {
    if (ids.empty()) return absl::OkStatus();
    std::vector<float> queries;
    for (const uint32_t id : ids) {
      queries.insert(queries.end(), query(id).begin(), query(id).end());
    }
    Scorer scorer(queries, dim_, retrieval_.similarity);
    const auto score = [&](std::span<const Key> batch,
                           std::span<const float> values) {
      scorer.Score(batch, values, best, [&](size_t i, Key key) {
        return IsCandidate(rows, ids[i], key);
      });
    };
    const SearchFilter& filter = retrieval_.filter;
    return filter.allows_only() ? rows.VisitKeys(filter.keys(), score)
                                : rows.VisitAll(score);
  }

  absl::StatusOr<std::vector<float>> ComputeReaches(
      const SearchPart& part, uint32_t id, std::span<const ScoredRow> rows,
      float kth_score) const {
    std::vector<Key> keys(rows.size());
    std::ranges::transform(rows, keys.begin(), &ScoredRow::key);
    std::vector<float> reaches;
    const auto add = [&](std::span<const Key> batch,
                         std::span<const float> values) {
      for (size_t i = 0; i < batch.size(); ++i) {
        reaches.push_back(part.index->ComputeReach(
            query(id), kth_score, values.subspan(i * dim_, dim_)));
      }
    };
    PARAMO_RETURN_IF_ERROR(part.rows->VisitKeys(keys, add));
    return reaches;
  }

  const Retrieval& retrieval_;
  const size_t dim_;
  uint64_t largest_rows_ = 0;  // of the parts so far
  Retrieved result_;
};

}  // namespace

absl::StatusOr<Retrieved> FindBest(const Retrieval& retrieval, uint32_t dim,
                                   std::span<const SearchPart> parts) {
  PARAMO_RETURN_IF_ERROR(CheckQueries(retrieval.queries, dim, retrieval.k));
  if (retrieval.effort > kSearchEffortMax) {
    return absl::InvalidArgumentError(absl::StrCat(
        "effort is ", retrieval.effort, "; the limit is ", kSearchEffortMax));
  }
  PartsSearch search(retrieval, dim);
  for (const SearchPart& part : parts) PARAMO_RETURN_IF_ERROR(search.Add(part));
  return search.Finish();
}

}  // namespace paramo
