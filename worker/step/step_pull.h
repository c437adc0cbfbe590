// The pull of a step's parameters, which may start during an earlier step.
#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "absl/status/status.h"
#include "paramo/key_plan.h"
#include "worker/job/job_file.h"
#include "worker/step/membership.h"

namespace paramo {

// Whether the worker itself must keep the pull of step t behind the push of
// step t - 1 - prefetch.staleness, because the servers would answer that pull.
// With replicas, a later request overtakes a push until that is acknowledged.
inline bool MustOrderPulls(const JobFile& job) {
  return job.sync.kind == Sync::kAsync ||
         (job.sync.kind == Sync::kSsp && job.sync.staleness > 0);
}

// Whether such a pull can travel with that push. A call has one codec, and a
// lossy one would also round the pulled rows. The pull also gets the clock
// after the push's, which is too low for the bound of ssp if it serves a later
// step.
inline bool CarriesPulls(const JobFile& job) {
  return MustOrderPulls(job) && job.push_codec == "f32" &&
         (job.prefetch_staleness == 0 || job.sync.kind == Sync::kAsync);
}

// Whether a step fetches again only the early rows that the worker's previous
// step has changed. Its other rows then lack what other workers have pushed
// since the early pull, which the bound of ssp does not allow.
inline bool RefreshesOnlyOwnKeys(const JobFile& job) {
  return job.sync.kind == Sync::kAsync;
}

// Has at most one request in flight. Borrows the job. Threads: one.
class StepPull {
 public:
  explicit StepPull(Membership& job) : job_(job) {}

  // Starts the pull of step `clock`. After an early pull, which must have had
  // the same parts, only the rows that have changed are transferred again.
  void Start(std::vector<PullPart> parts, uint64_t clock);

  // The same for a step after `step`, in the requests that push `step`. The
  // pull sees that push, and ends no sooner. Returns the result of the push.
  // Unless `only_keys` is empty, only its keys among the early rows are fetched
  // again.
  Future<Result<PushAck>> StartWithPush(
      std::vector<PullPart> parts, std::span<const PushPart> pushes,
      const StepOptions& step,
      std::span<const std::optional<KeyPlan>> only_keys);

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
  void RefreshEarlyRows(std::vector<PullPart>& parts,
                        std::span<const std::optional<KeyPlan>> only_keys = {});
  void Send(std::vector<PullPart> parts, uint64_t clock);

  Membership& job_;
  std::vector<PullPart> parts_;
  uint64_t clock_ = 0;
  Future<Status> response_;
  std::optional<RowVersions> early_versions_;
};

}  // namespace paramo
