// Tells the owner of a GPU worker when its steps mostly wait.
#pragma once

#include <cstddef>
#include <optional>
#include <string>

#include "absl/time/time.h"
#include "worker/job/job_file.h"
#include "worker/step/step_meter.h"

namespace paramo {

// Judges consecutive windows of steps. Evaluations and checkpoints are in no
// phase of a step, so they do not count.
// Life: one for the process; borrows the job. Threads: one.
class IdleGpuWarning {
 public:
  // A window has at least this duration and these steps.
  static constexpr absl::Duration kWindow = absl::Seconds(5);
  static constexpr size_t kWindowSteps = 20;

  explicit IdleGpuWarning(const JobFile& job) : job_(job) {}

  // Returns the warning, once, when two windows in a row have spent less than
  // half of their time computing. A single stall therefore causes none.
  std::optional<std::string> AddStep(const StepTimes& times);

 private:
  std::string Describe(const StepTimes& sum) const;
  std::string AdviseOnServers() const;
  std::string AdviseOnWorkers() const;

  const JobFile& job_;
  StepTimes window_;
  size_t steps_ = 0;       // in `window_`
  bool was_idle_ = false;  // in the previous window
  bool has_warned_ = false;
};

}  // namespace paramo
