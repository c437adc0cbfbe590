// Decides whether a DeepFM stores a key in one row or in two tables, and
// converts a model in memory. A saved file always has two tables.
#pragma once

#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/job/job_file.h"
#include "worker/step/stored/model_state.h"

namespace paramo {

// Returns the table that has a row for each trained key of the model `prefix`,
// in either layout. The key's weight is the last value of its row.
// Errors: NOT_FOUND; those of the cluster.
absl::StatusOr<Table> OpenWeightTable(Cluster& cluster,
                                      const std::string& prefix);

// Returns whether the job's tables in the cluster are joined, or nothing if the
// cluster has no table of its keys. Errors: those of the cluster.
absl::StatusOr<std::optional<bool>> FindStoredLayout(Cluster& cluster,
                                                     const JobFile& job);

// Sets job.feature_model.is_joined, and gives that layout to `file`, the model
// of --load-weights. The layout is `stored` if that is set. `file` may be null.
// Errors: FAILED_PRECONDITION if `file` cannot have the layout `stored`.
absl::Status ChooseLayout(std::optional<bool> stored, ModelState* file,
                          JobFile& job);

// Converts `state` from model.StoredTables() to model.Tables().
void SplitModelState(const FeatureModelOptions& model, ModelState& state);

}  // namespace paramo
