// Lets one job at a time train the tables of a prefix. Records in PREFIX.model
// name that job, and the unfinished jobs that it replaced
// (docs/formats/model.md).
//
//   Open | read the data | Take | create job and tables | join | ConfirmClaim
//                         <------------- "starting" ------------>
//
// A job keeps the model while it is starting or has live workers. Its workers
// join and then read the claim, whereas a rival writes the claim and then looks
// for live workers. At least one of the two therefore sees the other.
#pragma once

#include <atomic>
#include <cstdint>
#include <string>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/job/job_file.h"

namespace paramo {

// The record that names the job.
inline constexpr char kClaimRecord[] = "worker/job";

// One worker's way to its first membership. All workers of a job may take it at
// once. Borrows the cluster and the job file. Threads: one.
// Errors of all functions here: those of the cluster, and FAILED_PRECONDITION
// if another job has the model, or has replaced this job.
class JobClaim {
 public:
  // Changes nothing. Call it before reading anything of the stored model. It
  // waits for another job that is starting. Errors: also CANCELLED.
  static absl::StatusOr<JobClaim> Open(Cluster& cluster, const JobFile& job,
                                       const std::atomic<bool>& stop);

  // Call it before creating the job with `definition`, and before changing the
  // model. It also fails if another job has claimed the model since Open.
  absl::Status Take(const std::string& definition) const;

 private:
  JobClaim(Cluster& cluster, const JobFile& job, uint64_t opened_version)
      : cluster_(&cluster), job_(&job), opened_version_(opened_version) {}

  Cluster* cluster_;
  const JobFile* job_;
  uint64_t opened_version_;  // of kClaimRecord
};

// Call it after each join, and before writing anything as a member.
absl::Status ConfirmClaim(Cluster& cluster, const JobFile& job);

// For a worker that may have been silent for longer than its lease.
absl::Status CheckClaim(Cluster& cluster, const JobFile& job);

}  // namespace paramo
