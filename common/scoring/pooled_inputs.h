// Pools the inputs that all examples of a request share, such as the history of
// a user, so that their rows are looked up and summed only once.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/status/statusor.h"
#include "common/features/batch.h"
#include "common/model/model_schema.h"
#include "common/scoring/row_lookup.h"

namespace paramo::scoring {

// One stand-in feature with the value 1 replaces the features of each field. In
// the terms of FeatureModelOptions, its row is
//
//   embedding = sum of v[i] x[i]
//   weight    = sum of w[i] x[i] + sum over i < j of <v[i], v[j]> x[i] x[j]
//
// which gives the same score, apart from rounding. Threads: one.
class PooledInputs {
 public:
  // `shared` is one scaled example, in the order of its fields. `entries` names
  // the weights and any embeddings. Errors: those of `lookup`.
  static absl::StatusOr<PooledInputs> Pool(
      const SparseFeatures& shared, const ModelSchema& schema,
      const std::vector<std::string>& entries, const RowLookup& lookup);

  // Adds the stand-ins to the last example of `sparse`, after its scaling.
  void AppendTo(SparseFeatures& sparse) const;

  // As `lookup` for the entries of Pool, which also finds the stand-ins.
  absl::StatusOr<std::vector<FoundRows>> LookUp(
      const RowLookup& lookup, const std::vector<std::string>& entries,
      const std::vector<uint64_t>& keys) const;

  // The number of shared features of a field that training never saw.
  uint64_t unseen(uint32_t field) const { return unseen_[field]; }

 private:
  struct StandIn {
    uint64_t key = 0;  // of its column, which no other field's feature has
    uint32_t field = 0;
    std::vector<float> row;  // the weight, and then the embedding
  };

  PooledInputs() = default;

  size_t dim_ = 0;
  std::vector<StandIn> stand_ins_;
  absl::flat_hash_map<uint64_t, size_t> index_of_key_;  // in stand_ins_
  std::vector<uint64_t> unseen_;                        // by field
};

}  // namespace paramo::scoring
