// Takes the uses of an unfinished job out of the tags that it has written.
// `salt` is that of UseLists.
// Errors: NOT_FOUND without the job's lists; those of the cluster.
#pragma once

#include <cstdint>
#include <span>

#include "absl/status/status.h"
#include "paramo/cluster.h"
#include "worker/data/split/training_summary.h"
#include "worker/job/job_file.h"

namespace paramo {

// Changes the rows. Several workers may call this at once, and mostly take
// different parts. Cost: a read of each row that the job's data uses.
absl::Status UndoStoredTags(Cluster& cluster, const JobFile& job,
                            uint64_t salt);

// Changes only `keys`, an ascending copy of the tags.
absl::Status UndoFetchedTags(Cluster& cluster, const JobFile& job,
                             uint64_t salt,
                             std::span<TrainingSummary::Key> keys);

}  // namespace paramo
