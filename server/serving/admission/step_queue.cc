#include "server/serving/admission/step_queue.h"

#include <utility>

#include "common/base/status.h"

namespace paramo::serving {

absl::Status StepQueue::Push(absl::Duration time_left, WorkQueue::Origin origin,
                             Step step) {
  auto job = std::make_unique<Job>(turns_);
  job->step = std::move(step);
  const MutexLock lock(mu_);
  PARAMO_RETURN_IF_ERROR(job->turn.Join(time_left, origin));
  waiting_.push_back(std::move(job));
  return absl::OkStatus();
}

StepQueue::Remaining StepQueue::RunStep(size_t loop) {
  std::unique_ptr<Job>& job = running_[loop];
  if (job == nullptr) job = StartNext();
  if (job == nullptr) return {};
  if (!job->step(absl::OkStatus())) {
    job.reset();
    // The next turn starts now, so that its measured time includes the writing
    // of this job's reply.
    job = StartNext();
  }
  const MutexLock lock(mu_);
  return {job != nullptr, !waiting_.empty()};
}

std::unique_ptr<StepQueue::Job> StepQueue::StartNext() {
  while (std::unique_ptr<Job> job = Pop()) {
    // This never blocks: the loop holds no turn, so the oldest job has one.
    const absl::Status started = job->turn.Await([] { return false; });
    if (started.ok()) return job;
    job->step(started);
  }
  return nullptr;
}

std::unique_ptr<StepQueue::Job> StepQueue::Pop() {
  const MutexLock lock(mu_);
  if (waiting_.empty()) return nullptr;
  std::unique_ptr<Job> job = std::move(waiting_.front());
  waiting_.pop_front();
  return job;
}

}  // namespace paramo::serving
