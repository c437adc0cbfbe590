// The manifest of a logistic or deepfm model. Other built-in models have none.
#pragma once

#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "client/model/manifest.h"
#include "paramo/cluster.h"
#include "worker/job/job_file.h"

namespace paramo {

// Returns the text that describes the job's tables, which must exist.
// Errors: those of the cluster.
absl::StatusOr<std::string> MakeWorkerManifest(Cluster& cluster,
                                               const JobFile& job);

// Errors: FAILED_PRECONDITION if another program wrote `text`; those of
//         ParseManifest.
absl::Status CheckIsWorkerManifest(const JobFile& job, const std::string& text);

// Returns the manifest if paramo-worker has stored one and it can be read.
std::optional<model::Manifest> FetchWorkerManifest(Cluster& cluster,
                                                   const std::string& prefix);

}  // namespace paramo
