// How long the steps of an erasure may take, and who hears of slow ones.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/clock/deadline.h"
#include "paramo/erasure.h"

namespace paramo::model {

// The arguments outlive it. Threads: one.
class Patience {
 public:
  static constexpr absl::Duration kPollPeriod = absl::Milliseconds(50);
  static constexpr absl::Duration kNotePeriod = absl::Seconds(10);

  Patience(const EraseOptions& options, const Clock& clock)
      : options_(options), clock_(clock) {}

  const Clock& clock() const { return clock_; }
  // For a process to respond.
  absl::Duration timeout() const { return absl::FromChrono(options_.timeout); }
  // For a step that waits for all servers or all stores.
  Deadline StartWait() const {
    return {clock_, absl::FromChrono(options_.wait)};
  }

  absl::Status CheckWanted() const {
    return options_.cancelled && options_.cancelled()
               ? absl::CancelledError("the erasure was cancelled; repeat it")
               : absl::OkStatus();
  }
  void Note(const std::string& line) const {
    if (options_.log) options_.log(line);
  }

 private:
  const EraseOptions& options_;
  const Clock& clock_;
};

}  // namespace paramo::model
