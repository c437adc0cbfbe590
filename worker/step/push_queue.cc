#include "worker/step/push_queue.h"

#include <algorithm>
#include <utility>

#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/whole_step.h"

namespace paramo {

void PushQueue::Add(Future<Result<PushAck>> response, const StepOptions& step) {
  pushes_.push_back({std::move(response), step});
}

bool PushQueue::WaitForAll(std::chrono::milliseconds timeout) const {
  using Time = std::chrono::steady_clock;
  const Time::time_point deadline = Time::now() + timeout;
  return std::ranges::all_of(pushes_, [deadline](const Push& push) {
    const auto left = std::max(deadline - Time::now(), Time::duration::zero());
    return push.response.wait_for(
        std::chrono::ceil<std::chrono::milliseconds>(left));
  });
}

absl::StatusOr<PushAck> PushQueue::TakeOldest() {
  Push push = std::move(pushes_.front());
  pushes_.pop_front();
  const Result<PushAck> ack = push.response.get();
  if (ack.ok()) FaultPoint("worker.round.ended");
  // All tables but a dropped one have the batch.
  const bool is_trained =
      ack.ok() || (ack.status().code() == Code::kNotFound &&
                   ack.status().applied() == Applied::kPartly);
  if (push.has_batch()) {
    has_failed_batch_ |= !is_trained;
    if (!has_failed_batch_) {
      job_.feed().FinishBatch();
    } else if (is_trained) {
      LogWarning(
          "step %d was applied after a step that failed, so its %d examples "
          "will be trained again",
          push.step.clock, push.step.examples);
    }
  }
  if (!ack.ok()) return ExplainPush(ack.status(), push.step, sync_);
  return *ack;
}

void PushQueue::Drain(std::chrono::milliseconds timeout) {
  WaitForAll(timeout);
  while (is_oldest_answered()) {
    if (const absl::Status status = TakeOldest().status(); !status.ok()) {
      LogWarning("the last push: %s", ToString(status));
    }
  }
  for (const Push& push : pushes_) {
    if (push.has_batch()) LogWarning("%s", DescribeTornStep(push.step, sync_));
  }
}

}  // namespace paramo
