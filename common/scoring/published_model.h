// A published version of a logistic or deepfm model, ready to score examples.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/types/span.h"
#include "common/features/feature_scaler.h"
#include "common/model/model_schema.h"
#include "common/scoring/request_examples.h"

namespace paramo::scoring {

struct FoundRows {
  std::vector<float> values;  // [keys, dim]; initial values where not found
  std::string found;          // [keys]: 1 if the key has a row
};

// Returns the rows of `keys` in each of `entries`, which are names in the
// manifest of one version. Errors: NOT_FOUND for an unknown entry.
using RowLookup = std::function<absl::StatusOr<std::vector<FoundRows>>(
    const std::vector<std::string>& entries,
    const std::vector<uint64_t>& keys)>;

// Holds the schema and the dense layers. The sparse rows stay with the caller,
// who may keep them on disk or in other processes. Threads: any.
class PublishedModel {
 public:
  // The entries that Load reads besides dense tensors. Their rows must be
  // exact.
  static constexpr const char* kLoadedEntries[] = {"schema", "checkpoint",
                                                   "bias"};

  // Errors: FAILED_PRECONDITION  another kind of model, or an incomplete one
  //         those of `lookup` and DecodeSchema
  static absl::StatusOr<PublishedModel> Load(const RowLookup& lookup);

  const ModelSchema& schema() const { return schema_; }

  // Returns the parameters for one ExampleScorer. They borrow this model.
  TrainedRows MakeRows(RowLookup lookup) const;

  // Returns the probability, or a regression's prediction, of each example.
  // Errors: those of `lookup` and ExampleScorer.
  absl::StatusOr<std::vector<double>> Score(
      absl::Span<const ExampleFeatures> examples, RowLookup lookup) const;

 private:
  explicit PublishedModel(ModelSchema schema);

  ModelSchema schema_;
  FeatureScaler scaler_;
  std::vector<std::vector<float>> dense_;  // by table; empty for a sparse table
};

}  // namespace paramo::scoring
