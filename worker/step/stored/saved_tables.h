// Reads the file that SaveRows wrote. Messages do not name the file.
#pragma once

#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "common/model/model_schema.h"
#include "common/threads/threads.h"
#include "worker/model/sparse_model.h"
#include "worker/step/stored/model_state.h"

namespace paramo {

// Returns nothing for a file without a schema.
// Errors: those of TensorFile and DecodeSchema.
absl::StatusOr<std::optional<ModelSchema>> LoadSavedSchema(
    const std::string& file);

// Loads `file` into memory. The result owns the rows. A missing row is zero.
// Errors: INVALID_ARGUMENT if the arrays do not match `schema`; those of
//         TensorFile.
absl::StatusOr<TrainedRows> LoadSavedTables(const std::string& file,
                                            const ModelSchema& schema,
                                            const Threads& threads);

// These read what SaveModelState adds, which is empty in other files.
// Errors: as for LoadSavedTables.
absl::StatusOr<std::string> LoadTrainingSummary(const std::string& file);
absl::StatusOr<std::vector<TableState>> LoadSavedState(
    const std::string& file, const FeatureModelOptions& model);

}  // namespace paramo
