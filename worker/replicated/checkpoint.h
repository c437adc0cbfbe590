// Keeps a replica's state and step in the cluster.
#pragma once

#include <cstdint>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/job/job_file.h"
#include "worker/replicated/local_replica.h"
#include "worker/step/membership.h"

namespace paramo {

// Saves alternate between the model's tensors and a spare copy in table
// PREFIX.checkpoint. Row 0 of that table names the complete copy and is written
// last, so a writer may die at any point. Threads: one, of one worker at a
// time.
class Checkpoint {
 public:
  // Call this before creating a job of any strategy.
  // Errors: FAILED_PRECONDITION  the complete copy is a spare copy that was
  //                              written with another strategy, split or model
  static absl::Status CheckReadable(Cluster& cluster, const JobFile& job);

  // Call this before reading the model's tensors outside a job.
  // Errors: FAILED_PRECONDITION  the complete copy is the spare copy
  static absl::Status CheckPublished(Cluster& cluster, const JobFile& job);

  // A job that was just created takes the complete copy as the state of step 0.
  static absl::StatusOr<Checkpoint> Open(Cluster& cluster, const JobFile& job,
                                         bool job_created);

  // Returns the step to continue at.
  absl::StatusOr<uint64_t> Load(LocalReplica& replica) const;

  // Writes as a member of `job`, so servers refuse a worker that was replaced.
  absl::Status Save(Membership& job, LocalReplica& replica,
                    uint64_t step) const;

  // Saves so that the model's tensors hold the state.
  absl::Status Publish(Membership& job, LocalReplica& replica,
                       uint64_t step) const;

  // For callers that write the copies themselves.
  struct Record {
    uint64_t step = 0;
    bool in_spare = false;
  };
  absl::StatusOr<Record> ReadRecord() const;
  // The same without opening. A model without a checkpoint is at step 0.
  static absl::StatusOr<Record> FindRecord(Cluster& cluster,
                                           const JobFile& job);
  absl::Status Commit(Membership& job, Record record) const;
  const Table& table() const { return table_; }

 private:
  Checkpoint(Table table, const JobFile& job);
  std::vector<float> Encode(Record record) const;
  absl::Status Write(Membership& job, LocalReplica& replica,
                     Record record) const;

  Table table_;
  uint64_t layout_;  // identifies how this job arranges the spare copy
};

}  // namespace paramo
