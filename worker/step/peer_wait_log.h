// Logs what a worker waits for while it waits for the other workers.
#pragma once

#include <string>

#include "absl/functional/function_ref.h"
#include "absl/strings/string_view.h"
#include "common/clock/clock.h"
#include "common/clock/reminder.h"
#include "paramo/job.h"

namespace paramo {

// One object covers one wait. Threads: one.
class PeerWaitLog {
 public:
  // `clock` outlives this object.
  PeerWaitLog(std::string job, const Clock& clock);

  // Call it after each unsuccessful attempt. If a line is due, this logs how
  // many workers `describe` lacks, or `cause` if all of them have joined.
  void Note(absl::string_view cause,
            absl::FunctionRef<Result<JobReport>()> describe);

 private:
  const std::string job_;
  Reminder reminder_;
};

}  // namespace paramo
