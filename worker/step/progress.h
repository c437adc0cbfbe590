// Fills in the progress that a worker reports to the coordinator.
#pragma once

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

// Adds the log loss of the last evaluation to the run's curves, if the model
// has one. The metric of a regression is its loss already.
inline void ReportHeldOutLoss(const JobFile& file, const StepWork& work,
                              double epochs_done, Membership& job) {
  if (work.held_out_loss() == 0 || file.example_format.regression) return;
  job.ReportMetric("held_out_log_loss", work.held_out_loss(), epochs_done);
}

// Adds the counts of the skipped rows to the run's history.
inline void ReportSkippedRows(const Workload& work, double epochs_done,
                              Membership& job) {
  for (const auto& [name, count] : work.bad_rows) {
    job.ReportMetric(name.c_str(), count, epochs_done);
  }
}

}  // namespace paramo
