// Makes a job continue a trained model, from a file or from a cluster.
#pragma once

#include <string>

#include "absl/status/statusor.h"
#include "worker/step/stored/model_state.h"
#include "worker/step/workload.h"

namespace paramo {

// Expands the job's column patterns, and gives it the rules by which `trained`
// reads, scales and splits data, or the current ones if `trained` is null. Call
// it before reading the data.
// Errors: those of ExpandColumnPatterns, CheckSameModel, AssumeEarlierRelease
//         and DecodeTrainingSummary.
absl::Status AdoptModel(const ModelState* trained, JobFile& job);

// Reads a saved model and adopts it. The optimizer state fits the job's rule.
// Errors: those of AdoptModel and saved_tables.h, with the file's name.
absl::StatusOr<ModelState> AdoptSavedModel(const std::string& file,
                                           JobFile& job);

// Gives work.scaler the statistics of `trained`, and warns of columns that are
// far from them. Errors: those of CheckSameModel.
absl::Status AdoptStatistics(const ModelSchema& trained, const Workload& work);

}  // namespace paramo
