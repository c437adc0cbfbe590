// The pushes of a worker's steps whose responses have not been taken.
#pragma once

#include <chrono>
#include <cstddef>
#include <deque>

#include "absl/status/statusor.h"
#include "paramo/job.h"
#include "worker/step/membership.h"

namespace paramo {

// Reports the batch of each successful push as trained. A position in the data
// covers all earlier batches, so none is reported after a batch that failed.
// Borrows the job. Threads: one.
class PushQueue {
 public:
  PushQueue(Membership& job, const Sync& sync) : job_(job), sync_(sync) {}

  void Add(Future<Result<PushAck>> response, const StepOptions& step);

  size_t size() const { return pushes_.size(); }
  bool is_oldest_answered() const {
    return !pushes_.empty() && pushes_.front().response.ready();
  }

  // Both return false on a timeout. WaitForOldest requires a push.
  bool WaitForOldest(std::chrono::milliseconds timeout) const {
    return pushes_.front().response.wait_for(timeout);
  }
  bool WaitForAll(std::chrono::milliseconds timeout) const;

  // Requires that the oldest push has its response.
  // Errors: those of the push, with what the failure has lost.
  absl::StatusOr<PushAck> TakeOldest();

  // Takes the responses that arrive in time, and logs failures and the steps
  // that stay unanswered.
  void Drain(std::chrono::milliseconds timeout);

 private:
  struct Push {
    Future<Result<PushAck>> response;
    StepOptions step;

    bool has_batch() const { return step.data_position != 0; }
  };

  Membership& job_;
  const Sync sync_;
  std::deque<Push> pushes_;  // the oldest first
  bool has_failed_batch_ = false;
};

}  // namespace paramo
