// An approximate index of inverted lists over rows that do not change. See
// docs/internals/retrieval.md.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "common/base/ids.h"
#include "common/ranking/clustering.h"
#include "common/ranking/row_source.h"
#include "common/ranking/scorer.h"

namespace paramo {

// Each list holds a cluster of rows, as 8-bit differences from their mean. For
// a query, the list's scores scatter around that of the mean by about the
// spread, sqrt(sum of query[i]^2 x variance[i]). A search reads a list only if
//
//   score of the mean + reach x spread >= the k-th best score so far.
//
// The index only proposes keys, which FindBest (retrieval.h) scores exactly.
//
// Threads: any.
class ListIndex {
 public:
  struct Probe {
    std::span<const float> query;  // [dim], finite
    size_t k = 0;
    float reach = 0;  // above 0; infinity reads every list
    float floor = 0;  // no row with a lower score is needed
  };

  // Reads `rows` three times. It includes hidden rows.
  // Errors: those of `rows`
  static absl::StatusOr<std::unique_ptr<ListIndex>> Build(
      const SearchSource& rows, Similarity similarity);

  // Bounds the memory of an index with that many rows, also during Build.
  static size_t EstimateBytes(size_t rows, uint32_t dim);

  // Returns keys that include the k best accepted rows of the lists that it has
  // read. Returns nullopt if too many rows have nearly the same score. Adds the
  // cost to `work`, whose unit is the time to read one row of a list.
  std::optional<std::vector<Key>> Propose(const Probe& probe,
                                          absl::FunctionRef<bool(Key)> accept,
                                          double& work) const;

  // Returns the least reach at which a search for `query` [dim] is sure to read
  // the list of `row` [dim], if the k-th best score is `kth_score`.
  float ComputeReach(std::span<const float> query, float kth_score,
                     std::span<const float> row) const;

 private:
  class Candidates;
  using OnRow = absl::FunctionRef<void(Key key, std::span<float> row)>;

  ListIndex(size_t dim, Similarity similarity)
      : dim_(dim), similarity_(similarity) {}

  // The steps of Build.
  struct Division {
    std::vector<uint32_t> lists;  // [rows]: the list of each row
    std::vector<float> means;     // [lists, dim]
  };
  absl::Status Cluster(const SearchSource& rows);
  absl::StatusOr<Division> Divide(const SearchSource& rows);
  absl::Status Fill(const SearchSource& rows, const Division& division);
  void Encode(size_t position, std::span<const float> difference);

  // Passes a copy of each row that has been through Prepare.
  absl::Status ForEachRow(const SearchSource& rows, OnRow visit) const;
  void Prepare(std::span<float> row) const;
  // Converts a score to that of the same query with length 1.
  float UnitScore(std::span<const float> query, float score) const;
  // Writes the score of each list's mean, and the bound of its rows' scores.
  // Shapes: query [dim] of length 1; scores and bounds [lists, padded].
  void ScoreLists(std::span<const float> query, float reach, float* scores,
                  float* bounds) const;
  void ReadList(size_t list, const float* query, float mean_score,
                Candidates& candidates) const;

  const size_t dim_;
  const Similarity similarity_;
  Clustering clustering_;

  // By list.
  std::vector<float> means_;      // tiles
  std::vector<float> variances_;  // tiles, above 0
  std::vector<size_t> starts_;    // [lists + 1], positions

  // By position. A row is about its list's mean + its step x its codes.
  std::vector<Key> keys_;
  std::vector<float> steps_;
  std::vector<int8_t> codes_;  // tiles, which neighbouring lists share
};

}  // namespace paramo
