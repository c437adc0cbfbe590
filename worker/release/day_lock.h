// Lets one worker at a time replace or publish a model.
#pragma once

#include <atomic>
#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "paramo/job.h"
#include "worker/job/job_file.h"

namespace paramo {

// The holder is the only member of the job PREFIX.release, so the coordinator
// frees the lock of a killed holder when its lease ends. A record of the model
// could not serve, because the holder replaces all of those.
// Borrows the cluster. Threads: one.
class DayLock {
 public:
  // Waits for as long as another worker holds the lock.
  // Errors: CANCELLED once `stop` is set; those of the cluster
  static absl::StatusOr<std::unique_ptr<DayLock>> Take(
      Cluster& cluster, const JobFile& job, const std::atomic<bool>& stop);
  ~DayLock();

  // False once the coordinator has given this worker up.
  bool is_held() const { return member_->member(); }

 private:
  DayLock(Cluster& cluster, std::unique_ptr<Job> member);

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
