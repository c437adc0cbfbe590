#include "server/serving/admission/step_queue.h"

#include <utility>

#include "common/base/status.h"

namespace paramo::serving {

absl::Status StepQueue::Push(const WorkQueue::Demand& demand, Step step) {
  auto job = std::make_unique<Job>(turns_);
  job->step = std::move(step);
  const MutexLock lock(mu_);
  PARAMO_RETURN_IF_ERROR(job->turn.Join(demand));
  (demand.origin == WorkQueue::Origin::kPeer ? of_peers_ : of_clients_)
      .push_back(std::move(job));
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
  return {job != nullptr, !of_peers_.empty() || !of_clients_.empty()};
}

std::unique_ptr<StepQueue::Job> StepQueue::StartNext() {
  while (std::unique_ptr<Job> job = Pop()) {
    const absl::Status started = job->turn.Await([] { return false; });
    if (started.ok()) return job;
    job->step(started);
  }
  return nullptr;
}

// The calling loop holds no turn, so one of the two oldest jobs has one.
std::unique_ptr<StepQueue::Job> StepQueue::Pop() {
  const MutexLock lock(mu_);
  for (auto* waiting : {&of_peers_, &of_clients_}) {
    if (waiting->empty() || !waiting->front()->turn.IsCalled()) continue;
    std::unique_ptr<Job> job = std::move(waiting->front());
    waiting->pop_front();
    return job;
  }
  return nullptr;
}

}  // namespace paramo::serving
