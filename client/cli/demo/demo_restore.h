// `paramo demo fashion --snapshot-and-restore`.
#pragma once

#include <functional>
#include <memory>
#include <string>

#include "client/cli/demo/demo_run.h"

namespace paramo::cli {

// Trains the job a second time, with a snapshot, the loss of the cluster and a
// restore in the middle. Borrows its members. Threads: one.
struct RestoreDemo {
  // Stops `undisturbed`, which has finished the job, and compares its weights
  // with those of the second run.
  absl::StatusOr<RestoreResult> Run(std::unique_ptr<LocalCluster> undisturbed,
                                    LocalClusterOptions options) const;

  const DemoJob& job;
  const std::string& job_file;
  Workplace& workplace;
  Interrupt& interrupt;
  ProgressPrinter& printer;
  std::function<void(const std::string& line)> json;
};

}  // namespace paramo::cli
