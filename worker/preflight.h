// Implements the part of --check-config that looks at a worker's files.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "worker/worker.h"

namespace paramo {

// Checks the flags, the outputs, the device and the data. Of CSV, LIBSVM and
// Parquet data it lists all files, and reads the first example of the first.
// It does not contact the cluster or read from a pipe.
absl::Status PreflightWorker(const WorkerOptions& options,
                             const std::string& job_file);

}  // namespace paramo
