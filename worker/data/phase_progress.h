// Makes a long loop of a worker visible and interruptible.
#pragma once

#include <cstdint>
#include <string>

#include "absl/status/status.h"
#include "common/base/progress_line.h"
#include "common/clock/clock.h"

namespace paramo {

// Shows, for example, "reading the data, 31%: 1200000 rows, 410000 rows/s, 7 s
// left". Life: made when the phase begins. Threads: one at a time.
class PhaseProgress {
 public:
  // `activity` begins the line, and `unit` is a literal in the plural. A test
  // may pass a `clock`, which is borrowed.
  explicit PhaseProgress(std::string activity, const char* unit = "rows",
                         const Clock* clock = nullptr);

  // Takes the totals so far. `fraction` is 0 if it is unknown. Call it several
  // times a second, at points where the work can be abandoned.
  // Errors: CANCELLED if the worker has been asked to stop (stop_request.h).
  // Cost:   one reading of the clock.
  absl::Status Advance(uint64_t done, double fraction = 0);

  // Erases the line, and logs how long the phase took. A short phase is logged
  // only at the level debug.
  void Finish();

 private:
  const std::string activity_;
  const char* const unit_;
  const SteadyClock steady_clock_;
  const Clock& clock_;
  const absl::Duration began_ = clock_.Now();
  ProgressLine line_{began_};
  bool has_advanced_ = false;
  uint64_t done_ = 0;
  Forecast items_;
  Forecast fraction_;
};

}  // namespace paramo
