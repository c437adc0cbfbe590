// Takes over what a job of an earlier release has left in the cluster, so that
// the rest of the worker knows one format (docs/formats/model.md).
// Errors: those of the cluster.
#pragma once

#include "absl/status/status.h"
#include "paramo/cluster.h"
#include "worker/job/job_file.h"
#include "worker/step/job_identity.h"
#include "worker/step/workload.h"

namespace paramo {

// Gives `job` the settings that cannot be converted: the split and the order
// with which an unfinished job began, and the gradient scale of a model that
// has no schema to record that scale. Changes nothing in the cluster. Call it
// after ClusterModel::Adopt, and before reading the data.
absl::Status AdoptReleasedSettings(Cluster& cluster, StoppedJob stopped,
                                   JobFile& job);

// Converts the stored data that needs no membership in the job; ReleasedUses
// converts the rest. Several workers may call this at once, and may be killed
// at any point. Call it after JobClaim::Take, and before creating the job.
absl::Status ConvertReleasedJob(Cluster& cluster, const Workload& work);

}  // namespace paramo
