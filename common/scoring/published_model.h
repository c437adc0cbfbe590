// A published version of a logistic or deepfm model, ready to score examples.
#pragma once

#include <cstdint>
#include <vector>

#include "absl/status/statusor.h"
#include "common/features/feature_scaler.h"
#include "common/model/model_schema.h"
#include "common/scoring/request_examples.h"
#include "common/scoring/row_lookup.h"
#include "common/scoring/value_counts.h"

namespace paramo::scoring {

struct ScoredRequest {
  // The probability, or a regression's prediction, of each example.
  std::vector<double> scores;
  std::vector<ValueCounts> columns;  // by field
  uint64_t keys = 0;                 // that were looked up, in all tables
  uint64_t unknown_keys = 0;         // those without a row
};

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

  // Errors: those of `lookup` and ExampleScorer.
  absl::StatusOr<ScoredRequest> Score(const RequestExamples& examples,
                                      const RowLookup& lookup) const;

 private:
  explicit PublishedModel(ModelSchema schema);

  // `lookup` returns the weights and the embeddings as separate entries.
  TrainedRows MakeSplitRows(RowLookup lookup) const;

  ModelSchema schema_;
  FeatureScaler scaler_;
  ValueCounter counter_;
  std::vector<std::vector<float>> dense_;  // by table; empty for a sparse table
};

}  // namespace paramo::scoring
