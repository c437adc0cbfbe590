// Scores a day's model and the alias's version on the same rows, for the gate.
#pragma once

#include <map>
#include <string>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/job/job_file.h"
#include "worker/release/day_standing.h"

namespace paramo {

// Returns the metrics kReference... of common/versions/gate.h for the model in
// the cluster. The rows are release.gate.reference. Without that file, a new
// generation is compared on its held-out rows, and other days get no metrics.
// Errors: those of the cluster, the store and the files
// Cost:   loads the alias's version, as --predict does
absl::StatusOr<std::map<std::string, double>> CompareWithAliasVersion(
    Cluster& cluster, const JobFile& job, const DayStanding& standing);

}  // namespace paramo
