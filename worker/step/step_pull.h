// The pull of a step's parameters, which may start during the step before.
#pragma once

#include <chrono>
#include <cstdint>
#include <optional>
#include <vector>

#include "absl/status/status.h"
#include "paramo/key_plan.h"
#include "worker/job/job_file.h"
#include "worker/step/membership.h"

namespace paramo {

// Whether a step may use parameters that lack the worker's own previous step.
// Version 2 forbids that, because it doubles the staleness of every gradient.
inline bool AllowsPullAhead(const JobFile& job) {
  if (job.version >= 2) return false;
  const Sync& sync = job.sync;
  return sync.kind == Sync::kAsync ||
         (sync.kind == Sync::kSsp && sync.staleness > 0);
}

// Has at most one request in flight. Borrows the job. Threads: one.
class StepPull {
 public:
  explicit StepPull(Membership& job) : job_(job) {}

  // Starts the pull of step `clock`. After an early pull, which must have had
  // the same parts, only the rows that have changed are transferred again.
  void Start(std::vector<PullPart> parts, uint64_t clock);

  // Starts to fetch the rows of the step after `clock` as they are now. Does
  // nothing if no part gains from that.
  void StartEarly(std::vector<PullPart> parts, uint64_t clock);

  // Repeats a request that has failed.
  void Retry();

  // Whether a request has started, and TakeStatus has not been called since.
  bool is_pending() const { return response_.valid(); }
  // Whether the latest request is an early pull.
  bool is_early() const { return early_versions_.has_value(); }
  uint64_t clock() const { return clock_; }

  // Both require a pending request. WaitFor returns false on a timeout.
  bool WaitFor(std::chrono::milliseconds timeout) const {
    return response_.wait_for(timeout);
  }
  absl::Status TakeStatus();

 private:
  void Send(std::vector<PullPart> parts, uint64_t clock);

  Membership& job_;
  std::vector<PullPart> parts_;
  uint64_t clock_ = 0;
  Future<Status> response_;
  std::optional<RowVersions> early_versions_;
};

}  // namespace paramo
