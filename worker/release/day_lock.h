// Lets one day at a time train a model, and one worker at a time replace or
// publish it.
#pragma once

#include <atomic>
#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "paramo/job.h"
#include "worker/job/job_file.h"

namespace paramo {

// A holder is a member of a job, so the coordinator frees the lock of a killed
// holder when its lease ends. A record of the model could not serve, because a
// holder replaces all of those.
// Borrows the cluster. Threads: one.
class DayLock {
 public:
  // Takes the lock PREFIX.release, and waits for as long as another worker
  // holds it.
  // Errors: CANCELLED once `stop` is set; those of the cluster
  static absl::StatusOr<std::unique_ptr<DayLock>> Take(
      Cluster& cluster, const JobFile& job, const std::atomic<bool>& stop);
  // Takes the lock PREFIX.day, which the workers with the same `identity`
  // share. Waits for other holders, which may be leaving or may have been
  // killed.
  // Errors: as Take; FAILED_PRECONDITION if they outlast their lease
  static absl::StatusOr<std::unique_ptr<DayLock>> TakeTurn(
      Cluster& cluster, const JobFile& job, const std::string& identity,
      const std::atomic<bool>& stop);
  ~DayLock();

  // False once the coordinator has given this worker up.
  bool is_held() const { return member_->member(); }

 private:
  DayLock(Cluster& cluster, std::unique_ptr<Job> member);

  // Returns null if the job is full, or has another definition.
  static absl::StatusOr<std::unique_ptr<DayLock>> TryTake(Cluster& cluster,
                                                          const JobSpec& spec);

  Cluster& cluster_;
  const std::unique_ptr<Job> member_;
};

// Waits until the job `name` has no live workers, which may be leaving or may
// have been killed.
// Errors: FAILED_PRECONDITION if they outlast the job's lease; CANCELLED once
//         `stop` is set; those of the cluster
absl::Status AwaitIdleJob(Cluster& cluster, const std::string& name,
                          const std::atomic<bool>& stop);

}  // namespace paramo
