// The time before a job's first step: what a worker checks before it reads its
// data, and what it removes if it is stopped.
#pragma once

#include <cstdint>

#include "absl/status/status.h"
#include "paramo/cluster.h"
#include "paramo/job.h"
#include "worker/step/workload.h"
#include "worker/worker.h"

namespace paramo {

// Checks --trace-dir and --listen, which a worker uses only after reading.
absl::Status CheckTrainingFlags(const WorkerOptions& options);

// Makes the checks of CreateWorkerJob that need no data. `start_fingerprint` is
// as in Workload.
// Errors: those of CheckJobTables and Checkpoint::CheckReadable;
//         ALREADY_EXISTS if the job is under way with another job file.
absl::Status CheckBeforeReading(Cluster& cluster, const JobFile& job,
                                uint64_t start_fingerprint);

// Also returns false after an error.
bool HasLiveWorkers(Cluster& cluster, const JobFile& job);

// The result has no definition. Until its data is surveyed, a job has no
// examples and no batch.
JobSpec JobSpecOf(const Workload& work);

// `run_id` is 0 before the worker has a job.
RunName RunNameOf(const JobFile& job, uint64_t run_id = 0);

// Tells the history why this worker ends before it has tried to join its job.
// It gives up silently if the coordinator does not respond.
void ReportFailedStart(const WorkerOptions& options, const absl::Status& error);

// Deletes the job and its survey, unless the job has live workers or may have
// trained. Returns whether it did. The model's tables stay.
bool TryDeleteUntrainedJob(Cluster& cluster, const JobFile& job);

// For a worker that has called CreateWorkerJob, and whose peer has deleted the
// job since. Errors: those of the cluster and the data set.
absl::Status RecreateJob(Cluster& cluster, const Workload& work);

}  // namespace paramo
