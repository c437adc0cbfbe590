// The held-out loss of the model that a job starts from. One worker measures
// it, and the record "worker/start_loss" keeps it for the worker that ends the
// job.
//
//   first worker | claim the record | evaluate | store the loss | train
//   others       |    wait while that worker is a live member   | train
//
// No worker trains before the loss is stored, and only the current claim can be
// replaced by a loss. So the stored loss is never that of a half-trained model.
#pragma once

#include <atomic>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "paramo/job.h"
#include "worker/model/held_out_loss.h"
#include "worker/step/workload.h"

namespace paramo {

// In PREFIX.model. It is deleted before a new job is created.
inline constexpr char kStartLossRecord[] = "worker/start_loss";

// Returns the job's starting loss. Every member calls this before its first
// barrier, once the tables hold the starting model. If no worker has stored a
// loss yet, it is unknown unless `has_model`. It is also unknown if the job
// has already trained.
// Errors: those of CheckMember, the cluster and the data.
absl::StatusOr<HeldOutLoss> AgreeOnStartLoss(Cluster& cluster, Job& job,
                                             const Workload& work,
                                             bool has_model,
                                             const std::atomic<bool>& stop);

}  // namespace paramo
