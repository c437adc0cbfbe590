// `paramo demo --compress`: checks the method, and measures the same job
// without compression.
#pragma once

#include "absl/status/status.h"
#include "client/cli/demo/demo_options.h"
#include "client/cli/demo/demo_run.h"

namespace paramo::cli {

// Errors: INVALID_ARGUMENT  an unknown method, or one that the job cannot use
absl::Status CheckDemoCompression(const DemoJob& job);

// Trains `job` without compression on a new cluster, with the same faults, and
// fills in the result's `uncompressed` fields. Errors: as DemoRun::Train.
absl::Status TrainUncompressed(DemoJob job, const DemoOptions& options,
                               Workplace& workplace, Interrupt& interrupt,
                               ProgressPrinter& printer, DemoResult& result);

}  // namespace paramo::cli
