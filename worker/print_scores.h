// Scores the rows of the files of --predict, and prints a line for each.
#pragma once

#include "absl/status/status.h"
#include "common/model/model_schema.h"
#include "common/model/scorer.h"
#include "worker/worker.h"

namespace paramo {

// Writes to standard output, and logs how the files differ from the training
// data. `schema.format` says how they are written.
// Errors: INVALID_ARGUMENT for files without rows, or with too many bad rows;
//         those of the files, the device, `rows` and the output.
absl::Status PrintScores(const WorkerOptions& options, ModelSchema schema,
                         TrainedRows rows);

}  // namespace paramo
