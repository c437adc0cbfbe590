// Divides work before the first step among the workers of a job.
#pragma once

#include <atomic>
#include <functional>

#include "absl/status/statusor.h"
#include "paramo/job.h"

namespace paramo {

enum class TaskState {
  kDone,
  kOpen,
  kUnshared  // open, and no other worker will deliver it
};

// A job has one task for each rank. Several workers may run a task at once.
struct SharedTasks {
  const char* activity;  // as in "waiting for rank 2 to <activity> 2"
  std::function<absl::StatusOr<TaskState>(size_t task)> find;
  std::function<absl::Status(size_t task)> run;
};

// Returns when all tasks are done. Rank r runs task r, and the tasks before it
// whose workers are gone or already train.
// Errors: those of CheckMember, of the cluster and of `tasks`.
absl::Status RunSharedTasks(Job& job, const std::atomic<bool>& stop,
                            const SharedTasks& tasks);

// Errors: CANCELLED if the worker or the job is stopped; ABORTED if the
//         membership is lost.
absl::Status CheckMember(const Job& job, const std::atomic<bool>& stop);

}  // namespace paramo
