#include "worker/step/stored/shared_tasks.h"

#include <vector>

#include "absl/time/clock.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

constexpr absl::Duration kTaskPoll = absl::Milliseconds(50);
constexpr int kPollsPerMessage = 200;

// Returns the first rank from `task` on that is live and has not trained yet.
absl::StatusOr<size_t> FindOwner(Job& job, size_t task) {
  const Result<JobReport> report = job.Describe();
  PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  std::vector<bool> present(job.spec().workers);
  for (const WorkerReport& worker : report->workers) {
    if (worker.live && worker.progress.examples == 0 &&
        worker.worker < present.size()) {
      present[worker.worker] = true;
    }
  }
  while (!present[task] && task != job.rank()) {
    task = (task + 1) % present.size();
  }
  return task;
}

}  // namespace

absl::Status RunSharedTasks(Job& job, const std::atomic<bool>& stop,
                            const SharedTasks& tasks) {
  const size_t count = job.spec().workers;
  // Counting down, a worker reaches the tasks that it takes over before it
  // waits for any other.
  for (size_t step = 0; step < count; ++step) {
    const size_t task = (job.rank() + count - step) % count;
    for (int poll = 1;; ++poll) {
      PARAMO_RETURN_IF_ERROR(CheckMember(job, stop));
      // In this order: a worker completes its task before it starts to train.
      PARAMO_ASSIGN_OR_RETURN(const size_t rank, FindOwner(job, task));
      PARAMO_ASSIGN_OR_RETURN(const TaskState state, tasks.find(task));
      if (state == TaskState::kDone) break;
      if (state == TaskState::kUnshared || rank == job.rank()) {
        PARAMO_RETURN_IF_ERROR(tasks.run(task));
        break;
      }
      if (poll % kPollsPerMessage == 0) {
        LogInfo("waiting for rank %d to %s %d", rank, tasks.activity, task);
      }
      absl::SleepFor(kTaskPoll);
    }
  }
  return absl::OkStatus();
}

absl::Status CheckMember(const Job& job, const std::atomic<bool>& stop) {
  if (stop || job.phase() == JobPhase::kStopped) {
    return absl::CancelledError("asked to stop");
  }
  return job.member() ? absl::OkStatus()
                      : absl::AbortedError("the lease has expired");
}

}  // namespace paramo
