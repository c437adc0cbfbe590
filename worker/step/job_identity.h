// Ensures that all workers of a job train on the same data.
#pragma once

#include <string>
#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/step/workload.h"

namespace paramo {

// Returns the job file followed by a comment with a fingerprint of the data.
// The coordinator refuses a worker whose fingerprint differs from the job's.
// Errors: those of the data set.
absl::StatusOr<std::string> DefinitionWithFingerprint(const Workload& work);

// If `job` is unfinished and began with the default order of an earlier
// release, sets that order. Errors: those of the cluster.
absl::Status KeepOrderOfUnfinishedJob(Cluster& cluster, JobFile& job);

// Jobs up to release 0.3.0 have SplitRule::kOrder, and must end with it.
enum class UnfinishedJob { kNone, kSplitByOrder, kSplitByRow };

// For a classifier. Errors: those of the cluster.
absl::StatusOr<UnfinishedJob> FindUnfinishedJob(Cluster& cluster,
                                                const JobFile& job);

}  // namespace paramo
