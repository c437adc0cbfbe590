// Tracks which steps of one member are open, ended and acknowledged, so that
// leaving the job does not drop a contribution silently.
#pragma once

#include <algorithm>
#include <cstdint>

#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "paramo/job.h"

namespace paramo::client {

// Life: shared by the JobCore and its pushes in flight. Threads: any.
class StepLedger {
 public:
  // Each clock is the one after the newest step with that property.
  struct Steps {
    uint64_t pushed = 0;        // a push of it was acknowledged
    uint64_t ended = 0;         // its end was sent
    uint64_t acknowledged = 0;  // its end was acknowledged by every shard
    uint64_t visible = 0;       // all workers had finished it, as last reported
    uint32_t examples = 1;      // of step pushed - 1
    bool trained = false;       // a step with examples was ended
  };

  explicit StepLedger(uint64_t first_clock)
      : steps_{first_clock, first_clock, first_clock, first_clock} {}

  void OnSend(const StepOptions& step) {
    MutexLock lock(mu_);
    ++in_flight_;
    if (!step.ends_step) return;
    steps_.ended = std::max(steps_.ended, step.clock + 1);
    steps_.trained = steps_.trained || step.examples > 0;
  }

  void OnResponse(const StepOptions& step, const Result<PushAck>& ack) {
    MutexLock lock(mu_);
    if (--in_flight_ == 0) drained_.NotifyAll();
    if (!ack.ok()) return;
    steps_.visible = std::max(steps_.visible, ack->clock);
    if (step.clock + 1 >= steps_.pushed) {
      steps_.pushed = step.clock + 1;
      steps_.examples = step.examples;
    }
    if (step.ends_step)
      steps_.acknowledged = std::max(steps_.acknowledged, step.clock + 1);
  }

  // Waits up to `timeout` for the pushes in flight.
  void Drain(absl::Duration timeout) {
    MutexLock lock(mu_);
    while (in_flight_ > 0) {
      if (!drained_.WaitFor(mu_, timeout)) return;
    }
  }

  Steps steps() {
    MutexLock lock(mu_);
    return steps_;
  }

 private:
  Mutex mu_;
  CondVar drained_;
  Steps steps_ ABSL_GUARDED_BY(mu_);
  int in_flight_ ABSL_GUARDED_BY(mu_) = 0;
};

}  // namespace paramo::client
