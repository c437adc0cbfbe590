// Saves a job's clock and data position at a cut, and recreates the job.
#pragma once

#include "absl/status/status.h"
#include "server/coordinator/jobs/jobs.h"

namespace paramo {
namespace v1 {
class ManifestJob;
}

// Call while the shards are held. `clock` is the job's first step after the cut
// as the shards report it, or 0 if they do not know the job.
v1::ManifestJob CheckpointJob(const Job& job, WorkerClock clock);

// Whether a worker has left with steps in rounds after the cut. Their batches
// already count as read, so a checkpoint would skip them.
bool HasUnappliedSteps(const Job& job, WorkerClock clock);

// Errors: INVALID_ARGUMENT  the name, spec, clock or data position is invalid
absl::Status ValidateCheckpoint(const v1::ManifestJob& saved);

// Creates a job that waits for its workers at the saved position. No job may
// have its name. Errors: those of ValidateCheckpoint and Jobs::Create.
absl::Status RestoreJob(const v1::ManifestJob& saved, Jobs& jobs);

}  // namespace paramo
