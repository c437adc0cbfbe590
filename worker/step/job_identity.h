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

// Whether a stopped job with the same job file counts as unfinished. That
// depends on its data, which is known only after the model has been adopted.
enum class StoppedJob { kContinue, kReplace };

// Whether the job is stopped and has this job file, but other data or weights.
// Errors: those of the cluster and the data set.
absl::StatusOr<bool> HasStoppedJobOtherData(Cluster& cluster,
                                            const Workload& work);

// Warns if the job is stopped, and this start cannot continue the job.
// `has_other_data` is the result of HasStoppedJobOtherData.
void WarnIfStoppedJobIsReplaced(Cluster& cluster, const JobFile& job,
                                bool has_other_data);

// If `job` is unfinished and began with the default order of an earlier
// release, sets that order. Errors: those of the cluster.
absl::Status KeepOrderOfUnfinishedJob(Cluster& cluster, StoppedJob stopped,
                                      JobFile& job);

// Jobs up to release 0.3.0 have SplitRule::kOrder, and must end with it.
enum class UnfinishedJob { kNone, kSplitByOrder, kSplitByRow };

// For a classifier. Errors: those of the cluster.
absl::StatusOr<UnfinishedJob> FindUnfinishedJob(Cluster& cluster,
                                                StoppedJob stopped,
                                                const JobFile& job);

}  // namespace paramo
