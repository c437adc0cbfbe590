// Builds the curves of one run from the reports of its job.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>

#include "server/coordinator/history/metric_repeats.h"

namespace paramo {
namespace v1 {
class JobReport;
class Run;
class RunMetric;
class WorkerReport;
}  // namespace v1

// Covers the whole run in bounded space: when the run has kRunPointsMax points,
// neighbouring points are merged. Times are Unix seconds. Threads: one.
class RunRecorder {
 public:
  // Takes a new run, or one that an earlier coordinator has stored.
  explicit RunRecorder(v1::Run run);

  // The result never changes, so other threads may read it.
  std::shared_ptr<const v1::Run> run() const { return run_; }

  // Whether the run's last sample was of this job, or of some of its workers.
  bool IsFedBy(const v1::JobReport& job) const;
  // Counts the steps of `job` from its start, or from the last sample of
  // `previous` if that run was fed by the same job.
  void Attach(const v1::JobReport& job, const RunRecorder* previous);

  // Adds a sample, and ends the run if the job has no live worker.
  void Observe(const v1::JobReport& job, double now);
  // Ends the run as `job` has ended, whose workers took no step.
  void End(const v1::JobReport& job, double now);
  // Ignores a value that it has had, and a name beyond kRunMetricNamesMax.
  void AddMetric(v1::RunMetric metric, double now);
  void Outdate();  // until the next Observe or End
  // Ends a run whose job has disappeared.
  void Interrupt();
  void Rename(const std::string& model, const std::string& job);
  // Returns whether the run had more than `count` points, or values of metrics.
  bool ThinTo(size_t count);

 private:
  // Of one rank, between its last two reports that differed.
  struct Pace {
    uint64_t clock = 0;
    uint64_t examples = 0;
    double at = 0;
    double seconds = 0;
    double steps_per_second = 0;
    double examples_per_second = 0;
  };
  struct Mean {
    void Add(std::optional<double> value);
    std::optional<double> value() const;

    int count = 0;
    double sum = 0;
  };
  // Of the workers in one sample, or of the samples in one point.
  struct Means {
    Mean loss;
    Mean steps_per_second;
    Mean examples_per_second;
  };

  v1::Run& Edit();
  bool Advance(const v1::WorkerReport& worker, double now, Means& sample);
  void Append(const Means& sample, double now, v1::Run& run);

  // Shared with the readers of run(). Edit replaces it with a copy.
  std::shared_ptr<v1::Run> run_;
  bool is_loaded_;  // an earlier coordinator took the last sample of its job
  std::map<uint32_t, Pace> paces_;
  std::optional<double> sampled_at_;  // while the run has live workers
  MetricRepeats repeats_;
  Means last_point_;
  uint32_t last_point_samples_ = 0;  // 0: the next sample begins a point
};

}  // namespace paramo
