// What a worker's heartbeats say for the history of its run.
#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <string>

#include "paramo/job.h"

namespace paramo {
namespace v1 {
class WorkerHeartbeatRequest;
}

namespace client {

// Keeps each evaluation until a coordinator has acknowledged it. The limits are
// checked here, because a refused heartbeat would end the worker's lease.
// Not thread-safe.
class RunNotes {
 public:
  // As Job::NameRun and Job::ReportMetric. `step` is as WorkerProgress::steps.
  Status Name(const RunName& name);
  Status AddMetric(const std::string& name, double value,
                   std::optional<double> epoch, uint64_t step);
  // Adds the metric of `progress`, unless the last call had the same one.
  void TakeMetricOf(const WorkerProgress& progress, uint64_t step);

  // Returns the value to pass to Acknowledge once the request has succeeded.
  uint64_t Fill(v1::WorkerHeartbeatRequest& request) const;
  void Acknowledge(uint64_t count);

 private:
  struct Metric {
    uint64_t number = 0;  // counts from 1
    std::string name;
    double value = 0;
    std::optional<double> epoch;
    uint64_t step = 0;
    uint32_t repetition = 0;  // as in v1::RunMetric
  };

  RunName name_;
  std::deque<Metric> metrics_;  // oldest first
  uint64_t count_ = 0;
  uint64_t last_step_ = 0;                          // of AddMetric
  std::map<std::string, uint32_t> counts_at_step_;  // by name
  std::optional<double> taken_epoch_;               // by TakeMetricOf
};

}  // namespace client
}  // namespace paramo
