// Connects a FeatureModel to data sets, for training and for prediction.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/dataset.h"
#include "worker/model/feature_model.h"
#include "worker/model/sparse_model.h"

namespace paramo {

struct ClassifierData {
  const Dataset& train;
  const Dataset& held_out;               // must have both classes
  std::vector<std::string> field_names;  // for messages; may be incomplete
};

// The model reads Batch::sparse, and logs a warning if large feature values
// make the loss diverge. Borrows the data sets.
std::unique_ptr<SparseModel> MakeClassifier(std::unique_ptr<FeatureModel> model,
                                            ClassifierData data);

// Returns the logit of each example of `batch`, which must not be empty.
// Errors: those of `source`; OUT_OF_RANGE if a logit is NaN.
absl::StatusOr<std::vector<float>> ComputeScores(FeatureModel& model,
                                                 const Batch& batch,
                                                 const RowSource& source);

}  // namespace paramo
