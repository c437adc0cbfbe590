// Fills in the progress that a worker reports to the coordinator.
#pragma once

#include <string_view>

#include "paramo/job.h"
#include "worker/step/membership.h"
#include "worker/step/step_meter.h"
#include "worker/step/step_work.h"
#include "worker/step/workload.h"

namespace paramo {

// Sets the loss, the step times and the traffic between `start` and `stats`.
inline void UpdateProgress(const StepMeter::Summary& steps,
                           const ClusterStats& start, const ClusterStats& stats,
                           WorkerProgress& progress) {
  progress.loss = steps.loss;
  progress.step_ms_p50 = steps.step_ms_p50;
  progress.step_ms_p99 = steps.step_ms_p99;
  progress.input_ms = steps.input_ms;
  progress.pull_ms = steps.pull_ms;
  progress.compute_ms = steps.compute_ms;
  progress.push_ms = steps.push_ms;
  progress.wait_ms = steps.wait_ms;
  // Pushes are most of what is sent and pulls of what is received: the other
  // half of each is headers.
  progress.pushes = stats.pushes - start.pushes;
  progress.pulls = stats.pulls - start.pulls;
  progress.push_bytes = stats.bytes_sent - start.bytes_sent;
  progress.pull_bytes = stats.bytes_received - start.bytes_received;
}

// Adds those of the work's figures to the run's curves whose names begin with
// `prefix`.
inline void ReportFigures(const StepWork& work, std::string_view prefix,
                          double epochs_done, Membership& job) {
  for (const auto& [name, value] : work.figures()) {
    if (std::string_view(name).starts_with(prefix)) {
      job.ReportMetric(name, value, epochs_done);
    }
  }
}

inline constexpr char kHeldOutFigures[] = "held_out_";  // after Evaluate
inline constexpr char kStartFigures[] = "start_";       // after Conclude

// Adds the counts of the skipped rows to the run's history.
inline void ReportSkippedRows(const Workload& work, double epochs_done,
                              Membership& job) {
  for (const auto& [name, count] : work.bad_rows) {
    job.ReportMetric(name.c_str(), count, epochs_done);
  }
}

}  // namespace paramo
