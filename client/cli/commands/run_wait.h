// Decides when `paramo wait job` has its result.
#pragma once

#include <chrono>
#include <cstdint>
#include <optional>
#include <string>

#include "absl/status/status.h"
#include "client/core/control/control.h"

namespace paramo::cli {

inline constexpr int kExitRunFailed = 3;

// Follows one run of a job. A run that was over before the wait may be
// yesterday's, so the user must say whether that run counts.
//
// The history knows how a run has ended even if its job is gone, or was never
// created. The job knows that if the history has no run for it, or lost the end
// of the run in a crash. Threads: one.
class RunWait {
 public:
  enum class Earlier { kRefuse, kSkip, kAccept };

  RunWait(std::string name, Earlier earlier);

  // Errors: UNAVAILABLE, NOT_FOUND  not yet
  //         ABORTED                 the run has ended without finishing
  //         FAILED_PRECONDITION     it was over at the first call, with kRefuse
  //         and those of the coordinator.
  absl::Status CheckFinished(client::Control& control);

  // Whether CheckFinished has returned ABORTED because the workers have failed.
  bool has_failed() const { return has_failed_; }

 private:
  // A run or a job can end, be continued by new workers, and end again.
  struct RunAttempt {
    uint64_t run = 0;  // the history's id
    double ended = 0;
    bool operator==(const RunAttempt&) const = default;
  };
  struct JobAttempt {
    uint64_t job = 0;  // the coordinator's id
    uint64_t last_session = 0;
    bool operator==(const JobAttempt&) const = default;
  };

  bool HasLeavingTakenTooLong();

  const std::string name_;
  const Earlier earlier_;
  bool has_looked_ = false;
  // Those that were over at the first call.
  std::optional<RunAttempt> earlier_run_;
  std::optional<JobAttempt> earlier_job_;
  // Until when the workers of a stopped job may take to leave.
  std::optional<std::chrono::steady_clock::time_point> leave_deadline_;
  bool has_failed_ = false;
};

}  // namespace paramo::cli
