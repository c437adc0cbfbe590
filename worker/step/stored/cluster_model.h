// A logistic or deepfm model in a cluster, from one job to the next: its
// manifest and records in PREFIX.model (docs/formats/model.md).
#pragma once

#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "paramo/records.h"
#include "worker/step/job_identity.h"
#include "worker/step/stored/model_state.h"
#include "worker/step/workload.h"

namespace paramo {

// Every worker calls the methods in their order here. All of them write the
// same values, so any may die at any point. Borrows the cluster. Threads: one.
// Errors: those of the cluster, and of continuation.h.
class ClusterModel {
 public:
  // Adopts the model in `file`, or else the cluster's. Call it before reading
  // the data. It changes nothing in the cluster.
  // Errors: FAILED_PRECONDITION if `file` would replace a model that no file
  //         holds, or the name is that of a PyTorch model.
  static absl::StatusOr<ClusterModel> Adopt(Cluster& cluster,
                                            const std::string& file,
                                            StoppedJob stopped, JobFile& job);

  // Identifies the weights of the file; 0 without one.
  uint64_t ComputeFingerprint() const;

  // Unless the job exists and is unfinished, clears away what the model's last
  // job has left. Call it after JobClaim::Take, and before creating the job.
  // Errors: FAILED_PRECONDITION if a job has finished since Adopt.
  absl::Status PrepareIfNewJob(const JobFile& job) const;

  // Stores the schema and the manifest, once the tables exist.
  absl::Status Publish(const Workload& work) const;

  // Replaces the tables' rows with the file's, unless this job has done so.
  // Call it as a member of the job, before its first barrier.
  absl::Status LoadFile(const JobFile& job);

 private:
  ClusterModel(Cluster& cluster, const JobFile& job);
  absl::Status CheckMayReplaceOrContinue(const JobFile& job) const;
  absl::Status AdoptStored(JobFile& job, std::string summary);
  absl::Status AddAdvice(absl::Status status, const JobFile& job) const;

  Cluster* cluster_;
  Records records_;
  bool from_file_ = false;
  bool has_rows_ = false;
  StoppedJob stopped_ = StoppedJob::kContinue;
  uint64_t final_version_ = 0;  // of the last job's final summary, if adopted
  std::optional<ModelState> trained_;  // has tables only until LoadFile
};

// Notes that a file holds the model, so that --load-weights may replace it.
absl::Status MarkModelSaved(Cluster& cluster, const JobFile& job);

}  // namespace paramo
