// The middle of `paramo demo`: workers on a running cluster, then the same job
// in one process.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "client/cli/demo/demo_job.h"
#include "client/cli/demo/footprint.h"
#include "client/cli/demo/progress.h"
#include "client/cli/demo/witness.h"
#include "client/cli/interrupt.h"
#include "client/cli/local/janitor.h"
#include "client/cli/local/local_cluster.h"
#include "client/cli/local/process.h"
#include "client/core/control/control.h"

namespace paramo::cli {

struct RestoreResult {
  double snapshot_seconds = -1;  // -1 if no snapshot was taken
  double restore_seconds = -1;
  uint64_t clock = 0;    // the step at which training resumed
  uint32_t servers = 0;  // of the restored cluster
  uint32_t shards = 0;
  bool identical = false;  // the final weights equal the undisturbed run's
};

// Filled as far as the demo came.
struct DemoResult {
  double seconds = 0;  // from the start of the workers to the end of the job
  double examples_per_second = 0;
  std::string metric_name;
  double metric = 0;
  double reference_metric = 0;
  uint64_t pushes = 0;
  uint64_t pulls = 0;
  uint64_t push_bytes = 0;
  uint64_t pull_bytes = 0;
  double uncompressed_metric = 0;  // these two only with --compress
  uint64_t uncompressed_push_bytes = 0;
  uint32_t deaths = 0;
  std::string killed;       // the server that was, and its pid
  double recovery_ms = -1;  // from its death until others lead; -1: none
  Testimony witness;
  Footprint footprint;  // at the end, without the rows of the witness
  std::map<std::string, uint32_t> shards_per_server;  // by process
  std::string neighbours;                             // debgraph: for people
  RestoreResult restore;
  bool pass = false;
  std::string error;
};

// Writes the job file into the workplace, and returns its path.
absl::StatusOr<std::string> WriteJobFile(const Workplace& workplace,
                                         const std::string& text);

// Trains the job in one process that logs to `dir`/log, and returns its metric.
absl::StatusOr<double> TrainReferenceJob(const std::string& job_path,
                                         const std::string& dir,
                                         Workplace& workplace,
                                         Interrupt& interrupt,
                                         ProgressPrinter& printer);

// Threads: one. Borrows everything.
class DemoRun {
 public:
  DemoRun(const DemoJob& job, Workplace& workplace, LocalCluster& cluster,
          Interrupt& interrupt, ProgressPrinter& printer,
          std::function<void(const std::string& line)> json);
  // Stops workers that still run.
  ~DemoRun();

  // Starts the workers and returns when the job is over. A worker that dies is
  // noted; the job goes on without it.
  // Errors: CANCELLED            interrupted
  //         FAILED_PRECONDITION  a server died, or every worker did, with logs
  absl::Status Train(const std::string& job_file, DemoResult& result);

  // Starts the workers and returns once they have done `share` of the job. They
  // keep running. Errors: as Train.
  absl::Status TrainUntil(const std::string& job_file, double share);
  void KillWorkers();
  // Tells Train that the job was restored at `clock`.
  void ResumeAt(uint64_t clock) { meter_.ResumeAt(clock); }

  // Train will kill -9 a server in mid-run, a primary of many shards.
  void KillOne() { kill_one_ = true; }

  // Train will kill -9 the worker with the lowest rank in mid-run.
  void KillOneWorker() { kill_worker_ = true; }

  // Trains the reference and reads its metric.
  absl::Status Reference(DemoResult& result);

 private:
  absl::Status StartWorkers(const std::string& job_file);
  absl::Status StartWorker();
  // A model that is split over the workers needs all of them.
  absl::Status ReplaceKilledWorkers();
  // Notes workers that have ended; false when none runs any more.
  bool WatchWorkers();
  absl::Status CheckSomeWorkerFinished();
  // Asks the coordinator for the job, and asks again while it is slow.
  absl::StatusOr<std::unique_ptr<v1::JobReport>> FetchReport();
  // Kills a server and waits until others lead its shards.
  absl::Status KillServer(DemoResult& result);
  absl::Status Finish(absl::Duration took, DemoResult& result);

  const DemoJob& job_;
  Workplace& workplace_;
  LocalCluster& cluster_;
  Interrupt& interrupt_;
  ProgressPrinter& printer_;
  const std::function<void(const std::string& line)> json_;
  std::string job_path_;
  bool kill_one_ = false;  // still to be done
  bool kill_worker_ = false;
  std::unique_ptr<client::Control> control_;
  std::vector<std::unique_ptr<Process>> workers_;
  std::vector<bool> noted_;  // per worker: its end has been shown
  ProgressMeter meter_;
};

}  // namespace paramo::cli
