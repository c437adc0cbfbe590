// What a worker tells about itself: losses and step times of the last second,
// counters since it joined.
#pragma once

#include <cstdint>
#include <deque>
#include <vector>

#include "absl/time/time.h"

namespace paramo {

class Trace;

enum class StepPhase { kInput, kPull, kCompute, kPush, kWait };

// Where the time of one step went. Computing hides what overlaps with it, so
// the parts need not add up to the step.
struct StepTimes {
  absl::Duration input;  // waiting for the batch
  absl::Duration pull;   // waiting for parameters, but for `wait`
  absl::Duration compute;
  absl::Duration push;  // waiting for the answer to the last push
  absl::Duration wait;  // waiting for other workers

  struct Span {
    StepPhase phase;
    absl::Duration from;
    absl::Duration to;
  };
  std::vector<Span> spans = {};  // the first 4,096, for the trace

  // Adds an interval of SteadyClock time to the phase's sum and to `spans`.
  void Add(StepPhase phase, absl::Duration from, absl::Duration to);
};

// Time is an argument. Threads: one.
class StepMeter {
 public:
  struct Summary {
    double loss = 0;  // mean over the window, as are the parts of the step
    double input_ms = 0;
    double pull_ms = 0;
    double compute_ms = 0;
    double push_ms = 0;
    double wait_ms = 0;
    double step_ms_p50 = 0;
    double step_ms_p99 = 0;
  };

  StepMeter() = default;
  // Also writes each step to `trace`, unless it is null.
  explicit StepMeter(Trace* trace) : trace_(trace) {}

  void Add(absl::Duration now, double loss, absl::Duration step,
           const StepTimes& times);

  // Over the steps of the last second, at most the newest 1,024; when there
  // are none, over the newest one.
  Summary Summarize(absl::Duration now);

 private:
  struct Step {
    absl::Duration at;
    double loss;
    double ms;
    StepTimes times;
  };
  Trace* trace_ = nullptr;
  std::deque<Step> steps_;  // oldest first
};

}  // namespace paramo
