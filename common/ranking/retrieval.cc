#include "common/ranking/retrieval.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/ranking/queries.h"

namespace paramo {
namespace {

// The work of a scan for each row, in the unit of ListIndex::Propose. It reads
// and transposes the row once for all queries.
constexpr double kScanWorkPerRow = 6;
constexpr double kScanWorkPerScore = 0.6;

using QueryIds = absl::Span<const uint32_t>;

// One call of FindBest.
class PartsSearch {
 public:
  PartsSearch(const Retrieval& retrieval, size_t dim,
              absl::Span<const SearchPart> parts)
      : retrieval_(retrieval), dim_(dim), parts_(parts) {
    result_.best.assign(retrieval.queries.size() / dim, BestRows(retrieval.k));
  }

  // Without a reach, the search is exact.
  absl::Status Answer(QueryIds ids, std::optional<float> reach) {
    if (ids.empty()) return absl::OkStatus();
    std::vector<BestRows> best(ids.size(), BestRows(retrieval_.k));
    double work = 0;
    PARAMO_RETURN_IF_ERROR(Search(ids, reach, absl::MakeSpan(best), work));
    for (size_t i = 0; i < ids.size(); ++i) {
      result_.best[ids[i]] = std::move(best[i]);
    }
    if (reach.has_value()) result_.indexed_queries += ids.size();
    return absl::OkStatus();
  }

  // Compares the index with the exact answer that query `id` has got.
  absl::Status Sample(uint32_t id, RecallTuner& tuner) {
    const absl::Span<const ScoredRow> exact = result_.best[id].Sorted();
    if (exact.empty()) return absl::OkStatus();
    const RecallTuner::Setting setting = tuner.setting(retrieval_.k);
    RecallSample sample;
    sample.query_hash = RecallTuner::HashQuery(query(id));
    PARAMO_ASSIGN_OR_RETURN(sample.reaches, ComputeReaches(id, exact));
    BestRows found(retrieval_.k);
    PARAMO_RETURN_IF_ERROR(
        Search({&id, 1}, setting.reach, {&found, 1}, sample.work));
    if (setting.is_calibrated) {
      // A row that ties with the last of the best is as good as that one.
      const auto hits =
          std::ranges::count_if(found.Sorted(), [&](const ScoredRow& row) {
            return row.score >= exact.back().score;
          });
      sample.recall = static_cast<double>(hits) / exact.size();
    }
    tuner.Record(retrieval_.k, sample);
    result_.recalls.push_back(sample.recall);
    return absl::OkStatus();
  }

  // The reach for `queries` more queries, or nullopt if they need a scan.
  std::optional<float> ChooseReach(const RecallTuner::Setting& setting,
                                   size_t queries) const {
    double rows = 0;
    for (const SearchPart& part : parts_) {
      if (part.index != nullptr) rows += part.rows->size();
    }
    const double scan = rows * (kScanWorkPerRow + kScanWorkPerScore * queries);
    if (!setting.is_calibrated || scan < setting.work * queries) {
      return std::nullopt;
    }
    if (retrieval_.effort == 0) return setting.reach;
    const float ratio = static_cast<float>(retrieval_.effort) /
                        static_cast<float>(kSearchEffortDefault);
    return setting.reach * std::pow(ratio, 0.25F);
  }

  Retrieved Finish() { return std::move(result_); }

 private:
  absl::Span<const float> query(uint32_t id) const {
    return retrieval_.queries.subspan(id * dim_, dim_);
  }

  bool IsCandidate(const RowSource& rows, uint32_t id, Key key) const {
    return retrieval_.filter.Passes(id, key) && !rows.Hides(key);
  }

  // Shapes: best [ids.size()].
  absl::Status Search(QueryIds ids, std::optional<float> reach,
                      absl::Span<BestRows> best, double& work) const {
    std::optional<absl::Span<const Key>> allowed;
    if (retrieval_.filter.allows_only()) allowed = retrieval_.filter.keys();
    for (const SearchPart& part : parts_) {
      if (!reach.has_value() || part.index == nullptr) {
        PARAMO_RETURN_IF_ERROR(Score(*part.rows, ids, allowed, best));
        continue;
      }
      for (size_t i = 0; i < ids.size(); ++i) {
        PARAMO_RETURN_IF_ERROR(
            SearchIndex(part, ids[i], *reach, best[i], work));
      }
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
      return Score(*part.rows, {&id, 1}, std::nullopt, {&best, 1});
    }
    if (keys->empty()) return absl::OkStatus();
    Scorer scorer(query(id), dim_, retrieval_.similarity);
    return part.rows->VisitKeys(*keys, [&](auto batch, auto values) {
      scorer.Score(batch, values, {&best, 1});
    });
  }

  // Scores the rows of `keys`, or else all rows.
  absl::Status Score(const RowSource& rows, QueryIds ids,
                     std::optional<absl::Span<const Key>> keys,
                     absl::Span<BestRows> best) const {
    std::vector<float> queries;
    for (const uint32_t id : ids) {
      queries.insert(queries.end(), query(id).begin(), query(id).end());
    }
    Scorer scorer(queries, dim_, retrieval_.similarity);
    const auto score = [&](absl::Span<const Key> batch,
                           absl::Span<const float> values) {
      scorer.Score(batch, values, best, [&](size_t i, Key key) {
        return IsCandidate(rows, ids[i], key);
      });
    };
    return keys.has_value() ? rows.VisitKeys(*keys, score)
                            : rows.VisitAll(score);
  }

  absl::StatusOr<std::vector<float>> ComputeReaches(
      uint32_t id, absl::Span<const ScoredRow> exact) const {
    std::vector<Key> keys(exact.size());
    std::ranges::transform(exact, keys.begin(), &ScoredRow::key);
    std::vector<float> reaches;
    for (const SearchPart& part : parts_) {
      if (part.index == nullptr) continue;
      const auto add = [&](absl::Span<const Key> batch,
                           absl::Span<const float> values) {
        for (size_t i = 0; i < batch.size(); ++i) {
          if (part.rows->Hides(batch[i])) continue;
          reaches.push_back(part.index->ComputeReach(
              query(id), exact.back().score, values.subspan(i * dim_, dim_)));
        }
      };
      PARAMO_RETURN_IF_ERROR(part.rows->VisitKeys(keys, add));
    }
    return reaches;
  }

  const Retrieval& retrieval_;
  const size_t dim_;
  const absl::Span<const SearchPart> parts_;
  Retrieved result_;
};

}  // namespace

absl::StatusOr<Retrieved> FindBest(const Retrieval& retrieval, uint32_t dim,
                                   absl::Span<const SearchPart> parts,
                                   RecallTuner* tuner) {
  PARAMO_RETURN_IF_ERROR(CheckQueries(retrieval.queries, dim, retrieval.k));
  if (retrieval.effort > kSearchEffortMax) {
    return absl::InvalidArgumentError(absl::StrCat(
        "effort is ", retrieval.effort, "; the limit is ", kSearchEffortMax));
  }
  PartsSearch search(retrieval, dim, parts);
  std::vector<uint32_t> ids(retrieval.queries.size() / dim);
  std::iota(ids.begin(), ids.end(), 0);
  std::optional<float> reach;
  if (tuner != nullptr && !retrieval.filter.allows_only()) {
    const std::vector<uint32_t> sampled =
        tuner->ChooseSamples(retrieval.k, retrieval.queries, dim);
    PARAMO_RETURN_IF_ERROR(search.Answer(sampled, std::nullopt));
    for (const uint32_t id : sampled) {
      PARAMO_RETURN_IF_ERROR(search.Sample(id, *tuner));
    }
    std::erase_if(ids, [&](uint32_t id) {
      return std::ranges::binary_search(sampled, id);
    });
    reach = search.ChooseReach(tuner->setting(retrieval.k), ids.size());
  }
  PARAMO_RETURN_IF_ERROR(search.Answer(ids, reach));
  return search.Finish();
}

}  // namespace paramo
