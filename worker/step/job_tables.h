// Checks that a job and the tables of its model belong together.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "paramo/cluster.h"
#include "paramo/job.h"
#include "worker/step/workload.h"

namespace paramo {

// Whether the job is unfinished, and may have trained.
bool HasProgress(const JobReport& job);

// Call it before creating the job or its tables. It creates nothing. If `work`
// has no data yet, it checks what it can.
// Errors: FAILED_PRECONDITION  a table is missing, but the job has progress, or
//                              the model has rows that no file replaces
//         ALREADY_EXISTS       a table has other settings
absl::Status CheckJobTables(Cluster& cluster, const Workload& work);

// Gives the existing tables of a classifier the job's rule parameters, clipping
// and schedule. It leaves another rule to CheckJobTables.
// Errors: those of the cluster
absl::Status ApplyOptimizerSettings(Cluster& cluster, const JobFile& job);

// Logs how to start over if the model's tables hold trained rows, unless
// --load-weights replaces them. Call it before joining the job.
void LogIfModelContinues(Cluster& cluster, const Workload& work);

// Logs each unacknowledged data loss of the model's tables.
// Errors: those of the cluster
absl::Status WarnOfDataLoss(Cluster& cluster, const JobFile& job);

// Returns "to train a new model, ...".
std::string AdviseNewModel(Cluster& cluster, const JobFile& job);

// Returns the shell commands, in backquotes, that remove what exists of the job
// and its model.
std::string StartOverCommands(Cluster& cluster, const JobFile& job);

// Errors: FAILED_PRECONDITION if a load or an import into a table of the
//         built-in model `prefix` has not finished
absl::Status CheckLoadsFinished(Cluster& cluster, const std::string& prefix);

}  // namespace paramo
