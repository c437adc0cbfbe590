// The runs that the coordinator remembers. It decides which run a job's report
// belongs to, and which runs are thinned or forgotten.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "server/coordinator/history/run_recorder.h"

namespace paramo {

// Shared between the coordinator's loop and the threads that show or store it.
using RunPtr = std::shared_ptr<const v1::Run>;

// Tells whether the cluster has a model of this name.
using HasModel = absl::FunctionRef<bool(const std::string&)>;

// A pure state machine. Times are Unix seconds. Threads: one.
//
// Invariants
//   1. Of the runs of one job name, only the newest can be running.
//   2. At most kEndedRunsMax runs have ended.
//   3. A run begins only with a step, an evaluation, a failure, a stop, or the
//      report of a worker with `reports_end`.
//   4. A run that has ended before its first step is never continued. It is
//      forgotten if the job's previous run continues.
class RunLog {
 public:
  void Load(v1::Run run);

  // Records a sample of the job, and the evaluations of one of its heartbeats.
  // Returns the run if the sample is the first to tell its error.
  RunPtr Observe(const v1::JobReport& job,
                 const std::vector<v1::RunMetric>& metrics, HasModel has_model,
                 double now);
  // Adds the run of a stopped `job` whose workers have taken no step.
  void AddStoppedStart(const v1::JobReport& job, HasModel has_model,
                       double now);
  // Notes that the job was deleted, or starts again and may never take a step.
  void Outdate(const std::string& job);
  // Ends the runs of all jobs that are not named.
  void InterruptExcept(const std::set<std::string>& jobs);

  // Forgets the job's runs, unless they belong to a model. Returns whether the
  // job has no run left.
  bool ForgetJob(const std::string& job);
  // Forgets the runs of deleted models, and returns the names of their jobs.
  std::set<std::string> ForgetModels(HasModel has_model);
  // Gives the runs of model `from` to model `to`. A run of the job FROM-job
  // becomes a run of TO-job, so that a restart can continue the run.
  void RenameModel(const std::string& from, const std::string& to);

  std::vector<RunPtr> List() const;                 // oldest first
  RunPtr FindNewest(const std::string& job) const;  // or null
  // Returns the first run of another job of paramo-worker that has trained the
  // model since the job with this id did, or null.
  RunPtr FindSuccessor(uint32_t job) const;

  // Returns the runs that are due to be stored, by id. A forgotten run is null.
  // With `all`, no change waits for a later call.
  std::map<uint64_t, RunPtr> TakeChanges(double now, bool all);

 private:
  RunRecorder* FindLastTrained(const std::string& job);
  RunRecorder* SelectForTraining(const v1::JobReport& job, HasModel has_model,
                                 double now);
  RunRecorder* SelectForEnd(const v1::JobReport& job, HasModel has_model,
                            double now);
  RunRecorder& Begin(const v1::JobReport& job, HasModel has_model, double now);
  RunRecorder& Continue(RunRecorder& recorder);
  void InterruptIfRunning(RunRecorder& recorder);
  void NoteChange(const v1::Run& run, double now);
  void Forget(uint64_t id);
  void Trim();

  std::map<uint64_t, RunRecorder> runs_;  // by id
  uint64_t last_id_ = 0;
  std::map<uint64_t, double> due_;  // when each changed run must be stored
};

}  // namespace paramo
